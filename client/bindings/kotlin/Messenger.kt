// Adds a flow of events and a lambda for tokens to the generated messenger.
package switchboard.client

import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.flow

/**
 * Emits each event once, until the shutdown. For several collectors, use `shareIn`.
 *
 * The application must collect the events: while 1,024 of them wait, nothing is received.
 */
fun Messenger.events(): Flow<Event> = flow {
    while (waitForEvent()) {
        currentCoroutineContext().ensureActive()
        takeEvent()?.let { emit(it) }
    }
}

/** Opens a messenger that calls [token] for each connection, and before the token expires. */
suspend fun Messenger.Companion.open(
    options: MessengerOptions,
    token: suspend () -> String,
): Messenger = open(options, LambdaTokenProvider(token))

private class LambdaTokenProvider(private val fetch: suspend () -> String) : TokenProvider {
    override suspend fun token(): String =
        try {
            fetch()
        } catch (error: Exception) {
            // Otherwise UniFFI would put the whole stack trace into the reason.
            throw TokenCallbackException.Unavailable(error.toString())
        }
}
