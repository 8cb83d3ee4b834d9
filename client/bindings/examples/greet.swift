// Alice writes to Bob, and waits until he has read it. Arguments: GATEWAY KEY_FILE
import Foundation
import SwitchboardClient

let options = MessengerOptions(
    user: "swift-alice",
    gateways: [CommandLine.arguments[1]],
    database: "swift-alice.db",
    databaseKey: try Data(contentsOf: URL(fileURLWithPath: CommandLine.arguments[2]))
)
let alice = try await Messenger.open(options: options)
let sent = try await alice.send(to: "bob", text: "hello")
for await event in alice.events() {
    if case .message(let message) = event {
        print("\(message.fromUser): \(message.text ?? "")")
        try await alice.markShown(user: message.fromUser, ids: [message.id])
    } else if case .state(_, sent, .read) = event {
        print("Bob has read it")
        break
    }
}
await alice.shutdown()
