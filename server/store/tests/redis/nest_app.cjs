// NestJS's throttler with its Redis storage lets five requests pass for each path.
// Node.js has no syntax for decorators, so they are called as functions.
require("reflect-metadata");
const { ThrottlerStorageRedisService } = require("@nest-lab/throttler-storage-redis");
const { Controller, Get, Module } = require("@nestjs/common");
const { APP_GUARD, NestFactory } = require("@nestjs/core");
const { ThrottlerGuard, ThrottlerModule, minutes } = require("@nestjs/throttler");

class LoginController {
  logIn() {
    return "wrong password";
  }
}
const { prototype } = LoginController;
Get(":user")(prototype, "logIn", Object.getOwnPropertyDescriptor(prototype, "logIn"));
Controller()(LoginController);

class AppModule {}
Module({
  imports: [
    ThrottlerModule.forRoot({
      throttlers: [{ limit: 5, ttl: minutes(10) }],
      storage: new ThrottlerStorageRedisService(process.env.REDIS_URL),
      getTracker: (request) => request.path,
    }),
  ],
  controllers: [LoginController],
  providers: [{ provide: APP_GUARD, useClass: ThrottlerGuard }],
})(AppModule);

NestFactory.create(AppModule, { logger: ["error"] }).then(async (app) => {
  await app.listen(0, "127.0.0.1");
  console.log(await app.getUrl());
});
