/** The files of a draft: how they get there, and how they appear. */
import { createSafeUrl, formatSize, kindOf } from "../files/media.js";
import { create, createButton, createIcon, find, onClick } from "../page.js";

/** @type {string[]} */
const previewUrls = [];
/** The pictures that the user wants to send unchanged. @type {WeakSet<File>} */
export const picturesAsFiles = new WeakSet();
/** Browsers know no type for some of these. */
const CLEANED_PICTURE = /^image\/(jpeg|png|gif|webp|avif|hei[cf]) |\.(hei[cf]|hif|tiff?)$/i;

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

/** @param {File[]} files @param {(file: File) => void} remove */
export function showFiles(files, remove) {
  for (const url of previewUrls.splice(0)) URL.revokeObjectURL(url);
  const cards = files.map((file) => {
    const button = createButton(
      { className: "icon", ariaLabel: `Remove ${file.name}` },
      () => remove(file),
      createIcon("close"),
    );
    return create("div", {}, ...createPreview(file), ...createChoice(file), button);
  });
  find("attached").replaceChildren(...cards);
}

/** @param {File} file */
function createChoice(file) {
  if (!CLEANED_PICTURE.test(`${file.type} ${file.name}`)) return [];
  const box = create("input", { type: "checkbox", checked: picturesAsFiles.has(file) });
  box.onchange = () => (box.checked ? picturesAsFiles.add(file) : picturesAsFiles.delete(file));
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
