// An OpenID provider for oauth2-proxy. It logs everybody in as alice, and each refresh gives a new
// access token.
const { generateKeyPairSync, randomUUID, sign } = require("node:crypto");
const { createServer } = require("node:http");

const { publicKey, privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
const encode = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");

function tokens(issuer) {
  const now = Math.floor(Date.now() / 1000);
  const user = { sub: "alice", email: "alice@example.com", email_verified: true };
  const claims = { ...user, iss: issuer, aud: "proxy", iat: now, exp: now + 3600 };
  const signed = `${encode({ alg: "RS256" })}.${encode(claims)}`;
  return {
    token_type: "Bearer",
    expires_in: 3600,
    access_token: randomUUID(),
    refresh_token: randomUUID(),
    id_token: `${signed}.${sign("sha256", Buffer.from(signed), privateKey).toString("base64url")}`,
  };
}

const documents = {
  "/.well-known/openid-configuration": (issuer) => ({
    issuer,
    authorization_endpoint: `${issuer}/authorize`,
    token_endpoint: `${issuer}/token`,
    jwks_uri: `${issuer}/keys`,
  }),
  "/keys": () => ({ keys: [publicKey.export({ format: "jwk" })] }),
  "/token": tokens,
};

const server = createServer((request, response) => {
  const { origin, pathname, searchParams } = new URL(request.url, `http://${request.headers.host}`);
  if (pathname === "/authorize") {
    const query = new URLSearchParams({ code: "code", state: searchParams.get("state") });
    response.writeHead(302, { Location: `${searchParams.get("redirect_uri")}?${query}` }).end();
  } else {
    response.setHeader("Content-Type", "application/json");
    response.end(JSON.stringify(documents[pathname]?.(origin) ?? {}));
  }
});
server.listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));
