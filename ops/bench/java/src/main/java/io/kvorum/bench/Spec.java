package io.kvorum.bench;

import java.util.HashMap;
import java.util.Map;

/** The options of the program, which {@code Spec} in ops/bench/bindings.py describes. */
final class Spec {
    private final Map<String, String> options = new HashMap<>();

    Spec(String[] arguments) {
        for (int i = 0; i + 1 < arguments.length; i += 2) {
            options.put(arguments[i], arguments[i + 1]);
        }
    }

    String text(String name) {
        String value = options.get("--" + name);
        if (value == null) {
            throw new IllegalArgumentException("--" + name + " is required");
        }
        return value;
    }

    int number(String name) {
        return Integer.parseInt(text(name));
    }

    long millis(String name) {
        return Math.round(1000 * Double.parseDouble(text(name)));
    }
}
