package io.kvorum;

import io.kvorum.proto.AuthenticateRequest;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Executor;

/** The settings of a new client. Each method checks its arguments at once. */
public final class ClientBuilder {
    private final List<Address> endpoints = new ArrayList<>();
    private long timeoutNanos = 10 * Loop.SECOND;
    private boolean discover = true;
    private boolean spread = true;
    private boolean exactlyOnce = true;
    private AuthenticateRequest credentials;
    private CurveKeys curve;
    private Executor executor;

    ClientBuilder(String... lists) {
        for (String list : lists) {
            for (String endpoint : Objects.requireNonNull(list, "endpoint").split(",", -1)) {
                endpoints.add(Address.parse(endpoint.strip()).orElseThrow(() -> new IllegalArgumentException(
                        "the endpoint \"" + endpoint + "\" is not HOST:PORT of a request port (2381 by default)")));
            }
        }
        if (endpoints.isEmpty()) {
            throw new IllegalArgumentException("at least one endpoint is needed");
        }
    }

    /** The deadline of each call, with all its retries. The default is 10 s. */
    public ClientBuilder timeout(Duration timeout) {
        timeoutNanos = Arguments.nanos("timeout", timeout);
        return this;
    }

    /** Whether to use the members that the cluster advertises, besides the given endpoints. The default is true. */
    public ClientBuilder discover(boolean enabled) {
        discover = enabled;
        return this;
    }

    /** Whether to choose endpoints and addresses at random, not in the given order. The default is true. */
    public ClientBuilder spread(boolean enabled) {
        spread = enabled;
        return this;
    }

    /**
     * Completes futures and calls listeners on this executor, which the client does not shut down. The client's own
     * threads still report losses, and run what the executor rejects or drops.
     */
    public ClientBuilder executor(Executor callbacks) {
        executor = Objects.requireNonNull(callbacks, "executor");
        return this;
    }

    /** Whether to resend writes in a session, which applies them once. The default is true. */
    public ClientBuilder exactlyOnce(boolean enabled) {
        exactlyOnce = enabled;
        return this;
    }

    /** Logs in as this user, and again whenever the token expires. */
    public ClientBuilder user(String name, String password) {
        credentials = AuthenticateRequest.newBuilder().setName(Auth.name("user", name))
                .setPassword(Objects.requireNonNull(password, "password")).build();
        return this;
    }

    /** Encrypts with CURVE, given the cluster's {@code NAME.key} and the client's {@code NAME.key_secret}. */
    public ClientBuilder curve(Path serverKey, Path clientKey) {
        curve = CurveKeys.ofFiles(Objects.requireNonNull(serverKey, "serverKey"),
                Objects.requireNonNull(clientKey, "clientKey"));
        return this;
    }

    /**
     * Encrypts with CURVE, given keys from memory. Each is the content of its file, or the bare key in Z85: the
     * cluster's public key, and the client's secret one.
     */
    public ClientBuilder curveData(String serverKey, String clientKey) {
        curve = CurveKeys.ofData(Objects.requireNonNull(serverKey, "serverKey"),
                Objects.requireNonNull(clientKey, "clientKey"));
        return this;
    }

    /** Like {@link #curveData(String, String)}, for text in UTF-8. */
    public ClientBuilder curveData(byte[] serverKey, byte[] clientKey) {
        return curveData(new String(Objects.requireNonNull(serverKey, "serverKey"), StandardCharsets.UTF_8),
                new String(Objects.requireNonNull(clientKey, "clientKey"), StandardCharsets.UTF_8));
    }

    /** Creates the client. It connects when it is first used. */
    public Client build() {
        Options options =
                new Options(List.copyOf(endpoints), discover, spread, exactlyOnce, credentials, curve, executor);
        return new Client(new Core(options), timeoutNanos, Namespace.NONE, true);
    }
}
