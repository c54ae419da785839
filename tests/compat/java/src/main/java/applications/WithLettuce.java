package applications;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.ClientOptions.DisconnectedBehavior;
import io.lettuce.core.KeyValue;
import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.api.sync.RedisCommands;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import java.time.Duration;
import java.util.List;
import java.util.function.Supplier;

/** The activities of Lettuce. They share a connection, except to block and to subscribe. */
final class WithLettuce {
    private WithLettuce() {
    }

    static List<Activity> activities(Target target) {
        if (target.mode() == Target.Mode.CLUSTER) {
            throw new IllegalArgumentException("Spring runs the Cluster client of Lettuce");
        }
        RedisURI uri = RedisURI.create(target.mode() == Target.Mode.SINGLE
            ? target.urls().get(0)
            : "redis-sentinel://" + String.join(",", target.nodes()) + "#" + target.service());
        RedisClient client = RedisClient.create(uri);
        if (target.mode() == Target.Mode.REPLICAS) {
            var connection = MasterReplica.connect(client, StringCodec.UTF8, uri);
            connection.setReadFrom(ReadFrom.ANY_REPLICA);
            return List.of(new Reads("lettuce read", connection.sync()::set, connection.sync()::get));
        }
        Supplier<RedisCommands<String, String>> connect = () -> client.connect().sync();
        if (target.mode() == Target.Mode.MANUAL) {
            // The settings of examples/Connect.java.
            uri.setTimeout(Duration.ofSeconds(5));
            uri.getSentinels().forEach(sentinel -> sentinel.setTimeout(Duration.ofSeconds(1)));
            var options = ClientOptions.builder().disconnectedBehavior(DisconnectedBehavior.REJECT_COMMANDS);
            client.setOptions(options.build());
            connect = () -> MasterReplica.connect(client, StringCodec.UTF8, uri).sync();
        }
        RedisCommands<String, String> shared = connect.get();
        Activity requests = new Requests("lettuce request", shared::rpush, key -> shared.lrange(key, 0, -1));
        return List.of(requests, messages(shared, client), pops(shared, connect.get()));
    }

    private static Activity messages(RedisCommands<String, String> shared, RedisClient client) {
        Deliveries messages = new Deliveries("lettuce message", shared::publish);
        var subscriber = client.connectPubSub();
        subscriber.addListener(new RedisPubSubAdapter<>() {
            @Override
            public void message(String channel, String number) {
                messages.receive(number);
            }
        });
        subscriber.sync().subscribe(messages.key());
        return messages;
    }

    private static Activity pops(RedisCommands<String, String> shared, RedisCommands<String, String> blocking) {
        Deliveries pops = new Deliveries("lettuce pop", shared::rpush);
        pops.consume(() -> {
            KeyValue<String, String> popped = blocking.blpop(Deliveries.BLOCK_SECONDS, pops.key());
            pops.receive(popped == null ? null : popped.getValue());
        });
        return pops;
    }
}
