// The application of visitors.py, with express-session and connect-redis.
const { RedisStore } = require("connect-redis");
const express = require("express");
const session = require("express-session");
const { createClient } = require("redis");

const client = createClient({ url: process.env.REDIS_URL });
const store = new RedisStore({ client });
const app = express();
app.use(session({ store, secret: "for tests", resave: false, saveUninitialized: false }));
app.get("/login/:user", (request, _, next) => {
  const { user } = request.params;
  request.session.regenerate((error) => {
    Object.assign(request.session, { user, count: 0 });
    next(error);
  });
});
app.get("/add", (request, _, next) => {
  request.session.count += 1;
  next();
});
app.get("/logout", (request, _, next) => request.session.destroy(next));
app.use(({ session }, response) => {
  response.send(session?.user ? `${session.user} ${session.count}` : "anonymous");
});
// A failed save or touch comes after the response has begun, so no visitor would see it.
app.use((error, _request, _response, _next) => {
  console.error(error);
  process.exit(1);
});

client.connect().then(() => {
  const server = app.listen(0, "127.0.0.1", () => {
    console.log(`http://127.0.0.1:${server.address().port}`);
  });
});
