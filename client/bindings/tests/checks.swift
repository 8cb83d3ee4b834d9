// Checks tokens, errors and cancellation, and prints the decrypted known answers.
// Arguments: GATEWAY KNOWN_ANSWERS_FILE
import Foundation
import SwitchboardClient

struct BackEndIsDown: Error {}

func options(_ key: Data) -> MessengerOptions {
    let gateways = [CommandLine.arguments[1]]
    return .init(user: "carol", gateways: gateways, database: "carol.db", databaseKey: key)
}

let key = createDatabaseKey()
let withoutToken = try await Messenger.open(options: options(key)) { throw BackEndIsDown() }
for await case .offline(let reason, _, _) in withoutToken.events() {
    if reason.contains("BackEndIsDown") { break }
}
await withoutToken.shutdown()

let carol = try await Messenger.open(options: options(key)) { "token" }
for await case .online in carol.events() { break }
let listener = Task { for await _ in carol.events() {} }
_ = try await carol.sendData(to: "bob", data: Data([0, 255]))
let page = try await carol.history(user: "bob")
precondition(page.messages.map(\.data) == [Data([0, 255])])
listener.cancel()
await listener.value
await carol.shutdown()
for await _ in carol.events() {}

do {
    _ = try await Messenger.open(options: options(createDatabaseKey()))
    fatalError("a wrong key has opened the database")
} catch MessengerError.WrongKey {}

let answers = try String(contentsOfFile: CommandLine.arguments[2], encoding: .utf8)
print(try decryptKnownAnswers(json: answers))
