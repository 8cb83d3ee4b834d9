// The server has the package at this path.
export * from "../../dist/index.js";
