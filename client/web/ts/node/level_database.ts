/** The database of a device in LevelDB. It locks its directory against other processes. */
import { mkdir, open, type FileHandle } from "node:fs/promises";
import { dirname, resolve } from "node:path";
import { ClassicLevel } from "classic-level";
import type { Database, Transaction } from "../database.js";
import { OwnerChangedError, reasonOf } from "../errors.js";
import { LevelTransaction, type Level } from "./level_transaction.js";

/** Version 2 has files, and more kinds of records. */
const VERSION = "2";

/** Opens a directory for syncing. Windows cannot sync directories. */
async function openDirectory(path: string): Promise<FileHandle | undefined> {
  return process.platform === "win32" ? undefined : open(path);
}

/** Makes the names in a directory durable. */
async function syncDirectory(path: string): Promise<void> {
  const directory = await openDirectory(path);
  await directory?.sync().finally(() => directory.close());
}

export class LevelDatabase implements Database {
  readonly #level: Level;
  /** It stays open, so that a commit needs no free file descriptor. */
  readonly #directory: FileHandle | undefined;
  /** Resolves when all transactions so far have ended. They run one after the other. */
  #idle: Promise<unknown> = Promise.resolve();
  #needsOpening = true;
  /** The id of the last commit that has failed. Recovery may still find it in the log. */
  #failedCommit: string | undefined;
  onLost?: (reason: string) => void;

  private constructor(path: string, directory: FileHandle | undefined) {
    this.#directory = directory;
    this.#level = new ClassicLevel(path, { valueEncoding: "buffer" });
  }

  /** Opens or creates the database of `device`, which is a name like `alice/1`. */
  static async open(directory: string, device: string): Promise<Database> {
    const path = resolve(directory);
    const firstCreated = await mkdir(path, { recursive: true, mode: 0o700 });
    for (let at = path; firstCreated && at.startsWith(firstCreated); at = dirname(at)) {
      await syncDirectory(dirname(at));
    }
    const database = new LevelDatabase(path, await openDirectory(path));
    try {
      await database.write(async (transaction) => {
        for (const [name, value] of Object.entries({ version: VERSION, device })) {
          const found = await transaction.setting(name);
          const isOlder = name === "version" && found === "1";
          if (found === undefined || isOlder) await transaction.putSetting(name, value);
          else if (found !== value) throw new Error(`${path} has ${name} ${found}, not ${value}`);
        }
      });
    } catch (error) {
      await database.close();
      throw error;
    }
    return database;
  }

  /** Deletes the files of a closed database. Other files in the directory stay. */
  static delete(directory: string): Promise<void> {
    return ClassicLevel.destroy(directory);
  }

  read<T>(work: (transaction: Transaction) => Promise<T>): Promise<T> {
    return this.write(work);
  }

  write<T>(work: (transaction: Transaction) => Promise<T>): Promise<T> {
    const result = this.#idle.then(async () => {
      if (this.#needsOpening) await this.#openLevel();
      const transaction = new LevelTransaction(this.#level);
      if (this.#failedCommit && this.#failedCommit === (await transaction.setting("lastCommit"))) {
        this.#stop("a transaction was stored although its write had failed");
      }
      const value = await work(transaction);
      await this.#commit(transaction);
      return value;
    });
    this.#idle = result.catch(() => undefined);
    return result;
  }

  async close(): Promise<void> {
    await this.#idle;
    await this.#level.close().finally(() => this.#directory?.close());
  }

  async #commit(transaction: LevelTransaction): Promise<void> {
    const id = crypto.randomUUID();
    try {
      if (!(await transaction.commit(id))) return;
    } catch (error) {
      // The log may end with a part of a record. Recovery would drop what is written after it.
      this.#needsOpening = true;
      this.#failedCommit = id;
      throw error;
    }
    // LevelDB starts new log files without syncing their directory.
    await this.#directory?.sync().catch((error) => this.#stop(reasonOf(error)));
  }

  /** Ends the device, which would otherwise repeat a transaction that has taken effect. */
  #stop(reason: string): never {
    if (!this.onLost) throw new Error(reason);
    this.onLost(reason);
    throw new OwnerChangedError();
  }

  async #openLevel(): Promise<void> {
    try {
      if (this.#level.status === "open") await this.#level.close();
      await this.#level.open();
      this.#needsOpening = false;
    } catch (error) {
      const cause = (error as { cause?: { code?: string } }).cause;
      if (cause?.code !== "LEVEL_LOCKED") throw new Error(reasonOf(cause ?? error));
      throw new Error(`${this.#level.location} is in use: close the other messenger first`);
    }
  }
}
