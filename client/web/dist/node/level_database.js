import { mkdir, open } from "node:fs/promises";
import { dirname, resolve } from "node:path";
import { ClassicLevel } from "classic-level";
import { reasonOf } from "../errors.js";
import { LevelTransaction } from "./level_transaction.js";
const VERSION = "1";
async function syncDirectory(path) {
    if (process.platform === "win32")
        return;
    const directory = await open(path);
    await directory.sync().finally(() => directory.close());
}
export class LevelDatabase {
    #level;
    #idle = Promise.resolve();
    #needsOpening = true;
    constructor(directory) {
        this.#level = new ClassicLevel(directory, { valueEncoding: "buffer" });
    }
    static async open(directory, device) {
        const path = resolve(directory);
        const firstCreated = await mkdir(path, { recursive: true, mode: 0o700 });
        for (let at = path; firstCreated && at.startsWith(firstCreated); at = dirname(at)) {
            await syncDirectory(dirname(at));
        }
        const database = new LevelDatabase(path);
        try {
            await database.write(async (transaction) => {
                for (const [name, value] of Object.entries({ version: VERSION, device })) {
                    const found = await transaction.setting(name);
                    if (found === undefined)
                        await transaction.putSetting(name, value);
                    else if (found !== value)
                        throw new Error(`${path} has ${name} ${found}, not ${value}`);
                }
            });
        }
        catch (error) {
            await database.close();
            throw error;
        }
        return database;
    }
    read(work) {
        return this.write(work);
    }
    write(work) {
        const result = this.#idle.then(async () => {
            if (this.#needsOpening)
                await this.#openLevel();
            const transaction = new LevelTransaction(this.#level);
            const value = await work(transaction);
            try {
                if (await transaction.commit())
                    await syncDirectory(this.#level.location);
            }
            catch (error) {
                this.#needsOpening = true;
                throw error;
            }
            return value;
        });
        this.#idle = result.catch(() => undefined);
        return result;
    }
    async close() {
        await this.#idle;
        await this.#level.close();
    }
    async #openLevel() {
        try {
            if (this.#level.status === "open")
                await this.#level.close();
            await this.#level.open();
            this.#needsOpening = false;
        }
        catch (error) {
            const cause = error.cause;
            if (cause?.code !== "LEVEL_LOCKED")
                throw new Error(reasonOf(cause ?? error));
            throw new Error(`${this.#level.location} is in use: close the other messenger first`);
        }
    }
}
