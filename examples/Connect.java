import io.lettuce.core.ClientOptions;
import io.lettuce.core.ClientOptions.DisconnectedBehavior;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import java.io.File;
import java.time.Duration;

/** Connects with Lettuce, as docs/guides/examples.md describes. */
public class Connect {
    static RedisURI.Builder secured() {
        return RedisURI.builder().withSsl(true)
            .withAuthentication(System.getenv("RAFTLINE_USER"), System.getenv("RAFTLINE_PASSWORD"));
    }

    public static void main(String[] arguments) {
        RedisURI.Builder builder = secured().withSentinelMasterId("raftline");
        for (String address : System.getenv("RAFTLINE_ADDR").split(",")) {
            String[] node = address.split(":");
            builder.withSentinel(secured().withHost(node[0]).withPort(Integer.parseInt(node[1])).build());
        }
        RedisURI uri = builder.build();
        // The builder would give the sentinels the master's timeout.
        uri.setTimeout(Duration.ofSeconds(5));
        uri.getSentinels().forEach(sentinel -> sentinel.setTimeout(Duration.ofSeconds(1)));

        SslOptions tls = SslOptions.builder().trustManager(new File(System.getenv("RAFTLINE_CA"))).build();
        try (RedisClient client = RedisClient.create()) {
            // Never resend a write.
            var options = ClientOptions.builder().disconnectedBehavior(DisconnectedBehavior.REJECT_COMMANDS);
            client.setOptions(options.sslOptions(tls).build());
            // Unlike client.connect, this leaves a frozen leader.
            System.out.println(MasterReplica.connect(client, StringCodec.UTF8, uri).sync().incr("app/visits"));
        }
    }
}
