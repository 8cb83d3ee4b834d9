export{MessengerError}from"./errors.js";export{qrCode}from"./qr_code.js";
