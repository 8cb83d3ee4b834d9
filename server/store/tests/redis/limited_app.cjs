// The application of scripts/redis-express-rate:  limited_app.cjs REDIS_URL
// A request is counted by the limiter, reads its session and renews it.
const { RedisStore: SessionStore } = require("connect-redis");
const express = require("express");
const { rateLimit } = require("express-rate-limit");
const session = require("express-session");
const { RedisStore: LimiterStore } = require("rate-limit-redis");
const { createClient } = require("redis");

async function main() {
  const client = await createClient({ url: process.argv[2] }).connect();
  const app = express();
  app.use(
    rateLimit({
      store: new LimiterStore({ sendCommand: (...words) => client.sendCommand(words) }),
      limit: 1_000_000,
      // All visitors have the same address.
      keyGenerator: (request) => request.headers.cookie ?? "anonymous",
    }),
    session({
      store: new SessionStore({ client }),
      secret: "for tests",
      resave: false,
      saveUninitialized: false,
    }),
  );
  app.get("/login", (request, response) => {
    request.session.profile = "x".repeat(1024);
    response.send("welcome");
  });
  app.get("/", (request, response) => {
    response.send(request.session.profile ? "welcome" : "anonymous");
  });
  // A failed renewal comes after the response has begun, so no visitor would see it.
  app.use((error, _request, _response, _next) => {
    console.error(error);
    process.exit(1);
  });
  const server = app.listen(0, "127.0.0.1", () => {
    console.log(`listening http http://127.0.0.1:${server.address().port}`);
  });
}

main();
