import io.kvorum.Client;
import io.kvorum.Keys;
import io.kvorum.Lock;
import io.kvorum.Op;
import io.kvorum.Txn;
import io.kvorum.Watch;
import io.kvorum.WatchListener;
import io.kvorum.proto.Event;
import java.time.Duration;
import java.util.concurrent.CountDownLatch;

/**
 * Holds a lock, writes under its protection, and follows the prefix that it writes to. Kill members while it runs. The
 * arguments are the endpoints and the number of writes.
 */
public final class LockAndFollow {
    public static void main(String[] arguments) throws InterruptedException {
        int writes = arguments.length > 1 ? Integer.parseInt(arguments[1]) : 100;
        CountDownLatch unseen = new CountDownLatch(writes);
        WatchListener printer = events -> {
            for (Event event : events) {
                System.out.println("saw " + event.getKv().getKey().toStringUtf8());
                unseen.countDown();
            }
        };
        try (Client client = Client.connect(arguments.length > 0 ? arguments[0] : "127.0.0.1:2381");
                Lock lock = client.lock("example/lock", Duration.ofSeconds(15)).join()) {
            System.out.println("holding the lock with token " + lock.token());
            lock.lost().thenRun(() -> System.err.println("the lock is lost"));
            Watch watch = client.watch(Keys.prefix("example/jobs/"), printer).join();
            for (int job = 0; job < writes; job++) {
                Txn write = Txn.when(lock.held()).then(Op.put("example/jobs/" + job, "done"));
                if (!client.txn(write).join().getSucceeded()) {
                    throw new IllegalStateException("another process has the lock");
                }
                Thread.sleep(100);
            }
            unseen.await();
            watch.close();
        }
    }
}
