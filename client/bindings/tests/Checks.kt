// Checks tokens, errors and cancellation, and prints the decrypted known answers.
// Arguments: GATEWAY KNOWN_ANSWERS_FILE
import java.io.File
import kotlinx.coroutines.flow.collect
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.withTimeoutOrNull
import switchboard.client.*

suspend fun main(args: Array<String>) {
    val options = MessengerOptions("carol", listOf(args[0]), "carol.db", createDatabaseKey())
    val withoutToken = Messenger.open(options) { error("the back end is down") }
    withoutToken.events().first { it is Event.Offline && "the back end is down" in it.reason }
    withoutToken.shutdown()

    val carol = Messenger.open(options) { "token" }
    carol.events().first { it is Event.Online }
    withTimeoutOrNull(100) { carol.events().collect() }
    carol.sendData("bob", byteArrayOf(0, -1))
    check(carol.history("bob").messages.single().data.contentEquals(byteArrayOf(0, -1)))
    val reply = MessageDetails.Reply("carol", carol.history("bob").messages.single().id)
    carol.sendWithDetails("bob", "That was a test", reply)
    check(carol.history("bob").messages.last().details == reply)
    carol.block("pest")
    check(carol.accessList().blocked == listOf("pest") && carol.report("pest").included.isEmpty())
    carol.events().first { it is Event.Reported }
    carol.shutdown()
    carol.events().collect()

    val opened = runCatching { Messenger.open(options.copy(databaseKey = createDatabaseKey())) }
    check(opened.exceptionOrNull() is MessengerException.WrongKey)

    System.out.writeBytes(decryptKnownAnswers(File(args[1]).readText()).toByteArray())
}
