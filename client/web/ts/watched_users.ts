/** The users whose presence the tabs of a device watch. */

/** The limit of client/core. */
export const WATCHED_USERS_MAX = 16;

export class WatchedUsers {
  /** The latest call comes first. The entries of tabs that have crashed drop out at the end. */
  #entries: { tab: string; users: string[] }[] = [];

  /** Replaces the users of one tab. Returns those of all tabs. */
  replace(tab: string, users: string[]): string[] {
    const entries = this.#entries.filter((entry) => entry.tab !== tab);
    if (users.length > 0) entries.unshift({ tab, users });
    this.#entries = entries.slice(0, WATCHED_USERS_MAX);
    return [...new Set(this.#entries.flatMap((entry) => entry.users))].slice(0, WATCHED_USERS_MAX);
  }
}
