import { qrCode } from "./client/index.js";

/** Scanners need a light margin of four modules. */
const MARGIN = 4;
const PIXELS_MAX = 280;
const MODULE_PIXELS_MAX = 5;

/** @param {HTMLCanvasElement} canvas @param {string} text */
export function drawQrCode(canvas, text) {
  const rows = qrCode(text);
  const size = rows.length + 2 * MARGIN;
  canvas.width = canvas.height = size;
  // All modules get the same whole number of pixels.
  canvas.style.width = `${size * Math.min(Math.floor(PIXELS_MAX / size), MODULE_PIXELS_MAX)}px`;
  const context = canvas.getContext("2d");
  for (const [y, row] of rows.entries()) {
    for (const [x, isDark] of row.entries()) {
      if (isDark) context?.fillRect(x + MARGIN, y + MARGIN, 1, 1);
    }
  }
}
