export{MessengerError,TransferError}from"./errors.js";export{qrCode}from"./qr_code.js";
