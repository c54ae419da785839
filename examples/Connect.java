// Connects with Lettuce, as docs/guides/connect.md describes. No test runs this program.
import io.lettuce.core.*;
import java.io.File;
import java.time.Duration;

public class Connect {
    static RedisURI.Builder secured(int seconds) {
        return RedisURI.builder().withSsl(true).withTimeout(Duration.ofSeconds(seconds))
            .withAuthentication(System.getenv("RAFTLINE_USER"), System.getenv("RAFTLINE_PASSWORD"));
    }

    public static void main(String[] arguments) {
        RedisURI.Builder uri = secured(5).withSentinelMasterId("raftline");
        for (String address : System.getenv("RAFTLINE_ADDR").split(",")) {
            String[] node = address.split(":");
            uri.withSentinel(secured(1).withHost(node[0]).withPort(Integer.parseInt(node[1])).build());
        }
        RedisClient client = RedisClient.create(uri.build());
        SslOptions tls = SslOptions.builder().trustManager(new File(System.getenv("RAFTLINE_CA"))).build();
        client.setOptions(ClientOptions.builder().sslOptions(tls).build());
        System.out.println(client.connect().sync().incr("app/visits"));
        client.shutdown();
    }
}
