// Lets `scripts/lint` check the examples without their packages.
declare module "jsonwebtoken";
declare module "ws";
