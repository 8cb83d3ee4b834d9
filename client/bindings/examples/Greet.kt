// Alice writes to Bob, and waits until he has read it. Arguments: GATEWAY KEY_FILE
import java.io.File
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.flow.onEach
import switchboard.client.*

suspend fun main(args: Array<String>) {
    val options = MessengerOptions(
        user = "kotlin-alice",
        gateways = listOf(args[0]),
        database = "kotlin-alice.db",
        databaseKey = File(args[1]).readBytes(),
    )
    val alice = Messenger.open(options)
    val sent = alice.send("bob", "hello")
    alice.events()
        .onEach { event ->
            if (event is Event.Message) {
                println("${event.message.fromUser}: ${event.message.text}")
                alice.markShown(event.message.fromUser, listOf(event.message.id))
            }
        }
        .first { it is Event.State && it.id == sent && it.state == MessageState.READ }
    println("Bob has read it")
    alice.shutdown()
}
