/**
 * The QR code of a text, such as a safety number or a link code: rows of modules, `true` for a dark
 * one. Draw it with a light margin of four modules. Call it after `Messenger.open`.
 */
export declare function qrCode(text: string): boolean[][];
