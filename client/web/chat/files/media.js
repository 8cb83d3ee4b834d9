/** Which files the page shows, and what it derives from them. */

/** SVG is missing on purpose: it can contain scripts. */
const PICTURE = /^image\/(png|jpeg|gif|webp|avif)$/;
const PLAYABLE = /^(audio|video)\/(webm|ogg|mp4|mpeg|wav|x-wav|aac|flac|x-m4a|quicktime)$/;
const THUMBNAIL_PIXELS = 96;
const SIZE_UNITS = ["bytes", "kB", "MB", "GB"];

/** The type without parameters, if no browser runs it. @param {string} claimed */
export function safeType(claimed) {
  const type = claimed.split(";")[0].toLowerCase();
  return PICTURE.test(type) || PLAYABLE.test(type) ? type : "application/octet-stream";
}

/** `image`, `audio`, `video`, or `application` for all that can only be saved. @param {string} type */
export const kindOf = (type) => safeType(type).split("/")[0];

/**
 * Such an address has the origin of the page, also when the user opens it in a tab. So it never has
 * the type that the sender claims, unless that is safe.
 * @param {Blob} blob @param {string} type
 */
export const createSafeUrl = (blob, type) =>
  URL.createObjectURL(blob.slice(0, blob.size, safeType(type)));

/** @param {number} bytes */
export function formatSize(bytes) {
  const unit = Math.max(
    0,
    SIZE_UNITS.findLastIndex((_, at) => bytes >= 1000 ** at),
  );
  return `${(bytes / 1000 ** unit).toLocaleString([], { maximumFractionDigits: 1 })} ${SIZE_UNITS[unit]}`;
}

/** The size and thumbnail of a picture; nothing for another or a damaged file. @param {Blob} file */
export async function describePicture(file) {
  if (kindOf(file.type) !== "image") return {};
  const picture = await createImageBitmap(file).catch(() => undefined);
  if (!picture) return {};
  const { width, height } = picture;
  const scale = Math.min(1, THUMBNAIL_PIXELS / Math.max(width, height));
  const canvas = new OffscreenCanvas(Math.ceil(width * scale), Math.ceil(height * scale));
  canvas.getContext("2d")?.drawImage(picture, 0, 0, canvas.width, canvas.height);
  picture.close();
  const small = await canvas.convertToBlob({ type: "image/jpeg", quality: 0.6 });
  return { width, height, thumbnail: new Uint8Array(await small.arrayBuffer()) };
}
