/** A login through an OpenID provider that rotates its keys. `scripts/openid-login` runs this. */
import assert from "node:assert/strict";
import { createHash, generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import Provider from "oidc-provider";
import { eventually, run, Server } from "./server.mjs";

const CLIENT = { client_id: "app", redirect_uri: "http://127.0.0.1/signed-in" };

let handle;
const web = createServer((request, response) => handle(request, response));
await once(web.unref().listen(0, "127.0.0.1"), "listening");
const issuer = `http://127.0.0.1:${web.address().port}`;

function newKey(alg) {
  const { privateKey } = alg.startsWith("ES")
    ? generateKeyPairSync("ec", { namedCurve: "P-384" })
    : generateKeyPairSync("rsa", { modulusLength: 2048 });
  return { ...privateKey.export({ format: "jwk" }), alg, kid: randomUUID() };
}

/** Restarts the provider with these keys. It signs with the first one. */
function publish(...keys) {
  const client = {
    client_id: CLIENT.client_id,
    redirect_uris: [CLIENT.redirect_uri],
    token_endpoint_auth_method: "none",
    id_token_signed_response_alg: keys[0].alg,
  };
  handle = new Provider(issuer, {
    clients: [client],
    jwks: { keys },
    enabledJWA: { idTokenSigningAlgValues: ["RS256", "ES384"] },
  }).callback();
}

/** Goes through the pages of the provider as a browser does, and returns the ID token. */
async function signIn(login) {
  const [cookies, verifier] = [new Map(), randomUUID() + randomUUID()];
  const visit = async (url, form) => {
    const response = await fetch(new URL(url, issuer), {
      method: form ? "POST" : "GET",
      body: form && new URLSearchParams(form),
      headers: { cookie: [...cookies.values()].join("; "), connection: "close" },
      redirect: "manual",
    });
    for (const cookie of response.headers.getSetCookie()) {
      cookies.set(cookie.split("=")[0], cookie.split(";")[0]);
    }
    return response.headers.get("location") ?? response.json();
  };
  const query = new URLSearchParams({
    ...CLIENT,
    response_type: "code",
    scope: "openid",
    code_challenge: createHash("sha256").update(verifier).digest("base64url"),
    code_challenge_method: "S256",
  });
  let page = await visit(`/auth?${query}`);
  for (const form of [{ prompt: "login", login, password: "any" }, { prompt: "consent" }]) {
    page = await visit(await visit(page, form));
  }
  const code = new URL(page).searchParams.get("code");
  const grant = { ...CLIENT, grant_type: "authorization_code", code, code_verifier: verifier };
  return (await visit("/token", grant)).id_token;
}

test("devices log in before, during and after a rotation of keys", async (t) => {
  const [first, second] = [newKey("RS256"), newKey("ES384")];
  publish(first);
  const flags = ["--auth-issuer", issuer, "--auth-audience", CLIENT.client_id];
  const server = await new Server(flags).start();
  t.after(() => server.kill());
  const device = (user, token, ...words) => {
    const flags = ["--as", user, "--token", token, "--gateway", server.addresses["gateway-tcp"]];
    return run(process.env.BINARY, ["device", ...flags, ...words]);
  };

  const alice = await signIn("alice");
  await device("alice", alice, "send", "bob", "hello");
  await assert.rejects(device("bob", alice, "recv"), /not the user/);

  publish(second, first);
  const bob = await signIn("bob");
  assert.match((await eventually(() => device("bob", bob, "recv"))).stdout, /hello/);
  await device("alice", alice, "recv");

  publish(second);
  server.process.kill("SIGHUP");
  await eventually(() => assert.rejects(device("alice", alice, "recv"), /key/));
  await device("alice", await signIn("alice"), "recv");
});
