export const WATCHED_USERS_MAX = 16;
export class WatchedUsers {
    #entries = [];
    replace(tab, users) {
        const entries = this.#entries.filter((entry) => entry.tab !== tab);
        if (users.length > 0)
            entries.unshift({ tab, users });
        this.#entries = entries.slice(0, WATCHED_USERS_MAX);
        return [...new Set(this.#entries.flatMap((entry) => entry.users))].slice(0, WATCHED_USERS_MAX);
    }
}
