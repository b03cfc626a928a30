import io.kvorum.Client;
import io.kvorum.Cmp;
import io.kvorum.Keys;
import io.kvorum.Op;
import io.kvorum.Txn;

/** Writes a key, changes it in a transaction, and reads it. The argument is the endpoints. */
public final class PutAndGet {
    public static void main(String[] arguments) {
        try (Client client = Client.connect(arguments.length > 0 ? arguments[0] : "127.0.0.1:2381")) {
            long revision = client.put("example/greeting", "hello").join().getHeader().getRevision();
            Txn change = Txn.when(Cmp.modRevision(Keys.of("example/greeting")).equalTo(revision))
                    .then(Op.put("example/greeting", "hello again"));
            System.out.println("changed: " + client.txn(change).join().getSucceeded());
            System.out.println(client.get("example/greeting").join().orElseThrow().getValue().toStringUtf8());
        }
    }
}
