/**
 * Keeps queued files in the database. A row `ID` has the description of a file as JSON, and the
 * rows `ID/0`, `ID/1`, … have its content. All are encrypted if the database has a key.
 */
import type { Database } from "./database.js";
import { OwnerChangedError } from "./errors.js";

/** Each piece has a transaction of its own, so that a large file delays no message. */
const PIECE_BYTES = 4 << 20;
const IV_BYTES = 12;

type Bytes = Uint8Array<ArrayBuffer>;

const encode = (text: string) => new TextEncoder().encode(text);

async function deriveKey(secret: Uint8Array): Promise<CryptoKey> {
  const key = await crypto.subtle.digest("SHA-256", Uint8Array.of(...secret, ...encode("files")));
  return crypto.subtle.importKey("raw", key, "AES-GCM", false, ["encrypt", "decrypt"]);
}

export class FileRows<Description> {
  readonly #database: Database;
  readonly #key: Promise<CryptoKey> | undefined;
  #isClosed = false;

  constructor(database: Database) {
    this.#database = database;
    this.#key = database.key && deriveKey(database.key);
  }

  /** Ends a copy that is under way, before it touches the closed database. */
  close(): void {
    this.#isClosed = true;
  }

  #open(): Database {
    if (this.#isClosed) throw new OwnerChangedError();
    return this.#database;
  }

  /** Leaves out those that are damaged. */
  async descriptions(): Promise<Description[]> {
    const found: Description[] = [];
    for (const name of await this.#open().read((rows) => rows.fileRowNames())) {
      if (name.includes("/")) continue;
      const json = await this.#get(name);
      if (json) found.push(JSON.parse(new TextDecoder().decode(json)));
    }
    return found;
  }

  describe(id: string, description: Description): Promise<void> {
    return this.#put(id, encode(JSON.stringify(description)));
  }

  async putContent(id: string, blob: Blob, signal: AbortSignal): Promise<void> {
    for (let index = 0; index * PIECE_BYTES < blob.size; index++) {
      signal.throwIfAborted();
      const piece = await blob.slice(index * PIECE_BYTES, (index + 1) * PIECE_BYTES).arrayBuffer();
      await this.#put(`${id}/${index}`, new Uint8Array(piece));
    }
  }

  async content(id: string, bytes: number, type: string): Promise<Blob> {
    // A browser can move blobs to its disk.
    const pieces = [];
    for (let index = 0; index * PIECE_BYTES < bytes; index++) {
      const piece = await this.#get(`${id}/${index}`);
      if (!piece) throw new Error("the copy on this device is damaged: send the file again");
      pieces.push(new Blob([piece]));
    }
    return new Blob(pieces, { type });
  }

  deleteContent(id: string): Promise<void> {
    return this.delete(`${id}/`);
  }

  /** Deletes a file with its description. */
  async delete(id: string): Promise<void> {
    await this.#open().write(async (rows) => {
      for (const name of await rows.fileRowNames())
        if (name.startsWith(id)) await rows.deleteFileRow(name);
    });
  }

  async #put(name: string, value: Bytes): Promise<void> {
    let row = value;
    if (this.#key) {
      const iv = crypto.getRandomValues(new Uint8Array(IV_BYTES));
      const algorithm = { name: "AES-GCM", iv, additionalData: encode(name) };
      const sealed = new Uint8Array(await crypto.subtle.encrypt(algorithm, await this.#key, value));
      row = new Uint8Array(IV_BYTES + sealed.length);
      row.set(iv);
      row.set(sealed, IV_BYTES);
    }
    await this.#open().write((rows) => rows.putFileRow(name, row));
  }

  /** Undefined if the row is missing or damaged. */
  async #get(name: string): Promise<Bytes | undefined> {
    const row = (await this.#open().read((rows) => rows.fileRow(name))) as Bytes | undefined;
    if (!row || !this.#key) return row;
    const iv = row.subarray(0, IV_BYTES);
    const algorithm = { name: "AES-GCM", iv, additionalData: encode(name) };
    return crypto.subtle.decrypt(algorithm, await this.#key, row.subarray(IV_BYTES)).then(
      (plain) => new Uint8Array(plain),
      () => undefined,
    );
  }
}
