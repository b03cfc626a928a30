package io.kvorum;

import java.util.Optional;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** A TCP endpoint. An IPv6 host has no brackets. */
record Address(String host, int port) {
    private static final int DEFAULT_PORT = 2381;
    private static final Pattern FORM =
            Pattern.compile("(?:tcp://)?(?:\\[([\\w:.%-]+)]|([\\w.*-]+))(?::(\\d{1,5}))?");
    private static final Pattern LOOPBACK = Pattern.compile("localhost|127(\\.\\d+){3}|::1");
    private static final Set<String> WILDCARDS = Set.of("*", "0.0.0.0", "::");

    /** Parses {@code [tcp://]host[:port]}. */
    static Optional<Address> parse(String text) {
        Matcher parts = FORM.matcher(text);
        if (!parts.matches()) {
            return Optional.empty();
        }
        int port = parts.group(3) == null ? DEFAULT_PORT : Integer.parseInt(parts.group(3));
        String host = parts.group(1) == null ? parts.group(2) : parts.group(1);
        return port < 1 || port > 65535 ? Optional.empty() : Optional.of(new Address(host, port));
    }

    boolean isLoopback() {
        return LOOPBACK.matcher(host).matches();
    }

    /** This advertised address, as a client can use it that reached the advertising node at {@code via}. */
    Address seenFrom(Address via) {
        boolean remoteLoopback = isLoopback() && !via.isLoopback();
        return remoteLoopback || WILDCARDS.contains(host) ? new Address(via.host, port) : this;
    }

    @Override
    public String toString() {
        return (host.contains(":") ? "[" + host + "]" : host) + ":" + port;
    }
}
