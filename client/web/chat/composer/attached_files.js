/** The files of a draft: how they get there, and how they appear. */
/** @import { Messenger } from "../client/index.js" */
import { createSafeUrl, formatSize, kindOf } from "../files/media.js";
import { create, createButton, createIcon, find, onClick } from "../page.js";

/** @type {string[]} */
const previewUrls = [];
/** The pictures and videos that the user wants to send unchanged. @type {WeakSet<File>} */
export const unchangedFiles = new WeakSet();
/** @type {WeakMap<File, Promise<boolean>>} */
const locationChecks = new WeakMap();
const CLEANED_TYPE = /^image\/(jpeg|png|gif|webp|avif|hei[cf])$|^video\/(mp4|quicktime)$/;
/** Browsers know no type for some of these. */
const CLEANED_NAME = /\.(hei[cf]|hif|tiff?|mp4|m4v|mov|qt|3g[p2]|lrv|insv|360)$/i;

/** Reports files that are chosen, pasted or dropped. @param {(files: File[]) => void} attach */
export function listenForFiles(attach) {
  const chooser = find("file-chooser", "input");
  onClick("attach", () => chooser.click());
  chooser.addEventListener("change", () => {
    attach([...(chooser.files ?? [])]);
    // Otherwise the same file could not be chosen twice.
    chooser.value = "";
  });

  find("conversation").addEventListener("paste", (event) => {
    const data = event.clipboardData;
    if (!data?.files.length) return;
    // Office programs add a picture of the copied text.
    if (data.types.includes("text/html") && data.getData("text/plain").trim()) return;
    event.preventDefault();
    attach([...data.files]);
  });

  // In the whole window, because the browser would open a file that misses its target.
  for (const type of /** @type {const} */ (["dragover", "dragleave", "drop"])) {
    addEventListener(type, (event) => {
      if (!event.dataTransfer?.types.includes("Files")) return;
      event.preventDefault();
      find("conversation").classList.toggle("drop-target", type === "dragover");
      if (type === "drop") attach([...event.dataTransfer.files]);
    });
  }
}

/** @param {File[]} files @param {Messenger} messenger @param {(file: File) => void} remove */
export function showFiles(files, messenger, remove) {
  for (const url of previewUrls.splice(0)) URL.revokeObjectURL(url);
  const cards = files.map((file) => {
    const button = createButton(
      { className: "icon", ariaLabel: `Remove ${file.name}` },
      () => remove(file),
      createIcon("close"),
    );
    const warning = createWarning(file, messenger);
    return create("div", {}, ...createPreview(file), warning, ...createChoice(file), button);
  });
  find("attached").replaceChildren(...cards);
}

/** A file that cannot be cleaned gets a warning. @param {File} file @param {Messenger} messenger */
function createWarning(file, messenger) {
  const warning = create("span", { className: "problem", role: "alert", hidden: true });
  // Sending says what else is wrong with a file.
  const check = locationChecks.get(file) ?? messenger.mayRevealLocation(file).catch(() => false);
  locationChecks.set(file, check);
  void check.then((mayReveal) => {
    warning.hidden = !mayReveal;
    if (mayReveal) warning.textContent = "It may have a location, which cannot be removed.";
  });
  return warning;
}

/** @param {File} file */
function createChoice(file) {
  if (!CLEANED_TYPE.test(file.type) && !CLEANED_NAME.test(file.name)) return [];
  const box = create("input", { type: "checkbox", checked: unchangedFiles.has(file) });
  box.onchange = () => (box.checked ? unchangedFiles.add(file) : unchangedFiles.delete(file));
  const title = "Unchanged, with the place and time at which it was taken";
  return [create("label", { className: "hint", title }, box, " As a file, with its metadata")];
}

/** @param {File} file */
function createPreview(file) {
  const size = create("span", { className: "hint line" }, formatSize(file.size));
  const label = create("bdi", { className: "line" }, file.name, size);
  const kind = kindOf(file.type);
  if (kind !== "image" && kind !== "audio") return [label];
  const src = createSafeUrl(file, file.type);
  previewUrls.push(src);
  return kind === "image"
    ? [create("img", { src, alt: "" }), label]
    : [create("audio", { src, controls: true, ariaLabel: file.name })];
}
