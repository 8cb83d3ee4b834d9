/** The users whose presence the tabs of a device watch. */
/** The limit of client/core. */
export declare const WATCHED_USERS_MAX = 16;
export declare class WatchedUsers {
    #private;
    /** Replaces the users of one tab. Returns those of all tabs. */
    replace(tab: string, users: string[]): string[];
}
