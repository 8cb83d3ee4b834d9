// Adds a sequence of events and a closure for tokens to the generated messenger.

extension Messenger {
    /// Opens a messenger that calls `token` for each connection, and before the token expires.
    public static func open(
        options: MessengerOptions,
        token: @escaping @Sendable () async throws -> String
    ) async throws -> Messenger {
        try await open(options: options, tokens: ClosureTokenProvider(token))
    }

    /// Yields each event once, until the shutdown. A later loop continues with the next event.
    ///
    /// The application must take the events: while 1,024 of them wait, nothing is received.
    public func events() -> AsyncStream<Event> {
        AsyncStream(unfolding: {
            while await self.waitUnlessCancelled() {
                if let event = self.takeEvent() { return event }
            }
            return nil
        })
    }

    /// Calls through UniFFI ignore cancellation, so another task makes the call.
    private func waitUnlessCancelled() async -> Bool {
        let results = AsyncStream<Bool> { results in
            Task { results.yield(await self.waitForEvent()) }
        }
        for await hasEvent in results { return hasEvent && !Task.isCancelled }
        return false
    }
}

private final class ClosureTokenProvider: TokenProvider {
    private let fetch: @Sendable () async throws -> String

    init(_ fetch: @escaping @Sendable () async throws -> String) {
        self.fetch = fetch
    }

    func token() async throws -> String {
        try await fetch()
    }
}
