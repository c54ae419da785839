package applications;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPubSub;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.UnifiedJedis;

/** The activities of Jedis, which share its pool. */
final class WithJedis {
    private static final int SUBSCRIBE_SECONDS = 60;

    private WithJedis() {
    }

    static List<Activity> activities(Target target) throws Exception {
        if (target.mode() == Target.Mode.REPLICAS) {
            throw new IllegalArgumentException("Jedis's Sentinel client reads only from the master");
        }
        UnifiedJedis jedis = connect(target);
        Deliveries pops = new Deliveries("jedis pop", jedis::rpush);
        pops.consume(() -> {
            List<String> popped = jedis.blpop(Deliveries.BLOCK_SECONDS, pops.key());
            pops.receive(popped == null ? null : popped.get(1));
        });
        Activity requests = new Requests("jedis request", jedis::rpush, key -> jedis.lrange(key, 0, -1));
        return List.of(requests, messages(jedis), pops);
    }

    private static UnifiedJedis connect(Target target) {
        List<HostAndPort> nodes = target.nodes().stream().map(HostAndPort::from).toList();
        if (target.mode() == Target.Mode.SINGLE) {
            return RedisClient.create(nodes.get(0));
        }
        if (target.mode() == Target.Mode.CLUSTER) {
            return RedisClusterClient.create(new LinkedHashSet<>(nodes));
        }
        var builder = RedisSentinelClient.builder().masterName(target.service()).sentinels(new LinkedHashSet<>(nodes));
        if (target.mode() == Target.Mode.MANUAL) {
            builder.clientConfig(DefaultJedisClientConfig.builder().socketTimeoutMillis(5000).build());
        }
        return builder.build();
    }

    private static Activity messages(UnifiedJedis jedis) throws Exception {
        Deliveries messages = new Deliveries("jedis message", jedis::publish);
        CompletableFuture<Void> subscribed = new CompletableFuture<>();
        messages.consume(() -> jedis.subscribe(new JedisPubSub() {
            @Override
            public void onSubscribe(String channel, int count) {
                subscribed.complete(null);
            }

            @Override
            public void onMessage(String channel, String number) {
                messages.receive(number);
            }
        }, messages.key()));
        subscribed.get(SUBSCRIBE_SECONDS, TimeUnit.SECONDS);
        return messages;
    }
}
