import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchResponse;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.HashMap;
import java.util.concurrent.CompletableFuture;

/** The driver for jetcd 0.7 and 0.8. __init__.py has the protocol. */
public record Driver(String name, Client client) implements Watch.Listener {
  private static final ByteSequence KEY = ByteSequence.from("key".getBytes());
  private static final ByteSequence CLOCK = ByteSequence.from("clock".getBytes());
  private static final ByteSequence QUIET = ByteSequence.from("quiet".getBytes());

  public static void main(String[] arguments) throws IOException {
    var clients = new HashMap<String, Driver>();
    var lines = new BufferedReader(new InputStreamReader(System.in));
    for (String line; (line = lines.readLine()) != null; ) {
      var words = line.split(" ");
      var driver = clients.get(words[0]);
      switch (words[1]) {
        case "open" -> clients.put(words[0], new Driver(words[0], open(words[2])));
        case "get" -> driver.call(words[2], driver.client.getKVClient().get(KEY));
        case "put" -> driver.call(words[2], driver.client.getKVClient().put(KEY, KEY));
        case "watch" -> driver.watch(CLOCK);
        case "quiet" -> new Driver(driver.name + " quiet", driver.client).watch(QUIET);
        case "lease" -> driver.lease(Long.parseLong(words[2]));
        default -> throw new IllegalArgumentException(line);
      }
    }
    System.exit(0);
  }

  private static Client open(String endpoints) {
    var urls = Arrays.stream(endpoints.split(",")).map(endpoint -> "http://" + endpoint);
    return Client.builder().endpoints(urls.toArray(String[]::new)).build();
  }

  private void report(String text) {
    System.out.println(name + " " + text.replace('\n', ' '));
  }

  private void call(String id, CompletableFuture<?> call) {
    call.whenComplete((response, error) -> report(error == null ? "done " + id : "failed " + id + " " + error));
  }

  private void lease(long ttl) {
    var leases = client.getLeaseClient();
    leases.grant(ttl).whenComplete((lease, error) -> {
      if (error == null) {
        leases.keepAlive(lease.getID(), Observers.observer(renewal -> {}));
      }
      report(error == null ? "granted " + lease.getID() : "refused " + error);
    });
  }

  private void watch(ByteSequence key) {
    client.getWatchClient().watch(key, WatchOption.builder().withCreateNotify(true).build(), this);
  }

  @Override
  public void onNext(WatchResponse response) {
    if (response.isCreatedNotify()) {
      report("created");
    }
    response.getEvents().forEach(event -> report("event " + event.getKeyValue().getValue()));
  }

  @Override
  public void onError(Throwable error) {
    report("interrupted " + error);
  }

  @Override
  public void onCompleted() {
    report("ended");
  }
}
