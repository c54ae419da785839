package applications;

import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Locale;
import java.util.Objects;

/** Where and how the libraries connect. Each node is {@code HOST:PORT}. */
record Target(Mode mode, List<String> nodes, String service) {
    /** The program's first argument. */
    enum Mode {
        /** The first node, with default settings. */
        SINGLE,
        /** All nodes as sentinels, with default settings. */
        SENTINEL,
        /** The same with the manual's settings. */
        MANUAL,
        /** All nodes as sentinels. The only activity reads from replicas. */
        REPLICAS,
        /** All nodes as the seeds of a Cluster client, with default settings. */
        CLUSTER
    }

    static Target fromEnvironment(String name) {
        Mode mode = Mode.valueOf(name.toUpperCase(Locale.ROOT));
        return new Target(mode, List.of(variable("NODES").split(",")), mode == Mode.SINGLE ? "" : variable("SERVICE"));
    }

    /** A file that the manual prints, without the lines for TLS and logins. {@link Secured} runs those. */
    static String unsecured(String file) throws IOException {
        try (InputStream input = Target.class.getResourceAsStream("/manual/" + file)) {
            String text = new String(input.readAllBytes(), StandardCharsets.UTF_8);
            return text.replaceAll("(?im)^.*(ssl|username|password).*\n", "");
        }
    }

    List<String> urls() {
        return nodes.stream().map(node -> "redis://" + node).toList();
    }

    private static String variable(String name) {
        return Objects.requireNonNull(System.getenv(name), name + " is not set");
    }
}
