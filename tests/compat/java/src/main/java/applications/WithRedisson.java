package applications;

import java.io.IOException;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RBlockingQueue;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** The activities of Redisson, which share one client. */
final class WithRedisson {
    private WithRedisson() {
    }

    static List<Activity> activities(Target target) throws IOException {
        RedissonClient client = Redisson.create(config(target));
        if (target.mode() == Target.Mode.REPLICAS) {
            // Redisson reads from replicas by default.
            return List.of(new Reads("redisson read", (key, value) -> client.getBucket(key).set(value),
                key -> client.<String>getBucket(key).get()));
        }
        Activity requests = new Requests("redisson request", (key, number) -> client.getList(key).add(number),
            key -> client.<String>getList(key).readAll());

        Deliveries messages = new Deliveries("redisson message", (key, number) -> client.getTopic(key).publish(number));
        client.getTopic(messages.key()).addListener(String.class, (channel, number) -> messages.receive(number));

        Deliveries pops = new Deliveries("redisson pop", (key, number) -> client.getQueue(key).add(number));
        RBlockingQueue<String> queue = client.getBlockingQueue(pops.key());
        pops.consume(() -> pops.receive(queue.poll(Deliveries.BLOCK_SECONDS, TimeUnit.SECONDS)));

        return List.of(requests, messages, pops, Locks.free(client), Locks.contended(client), new Semaphores(client));
    }

    private static Config config(Target target) throws IOException {
        Config config = target.mode() == Target.Mode.MANUAL
            ? Config.fromYAML(Target.unsecured("redisson.yaml"))
            : new Config();
        if (target.mode() == Target.Mode.SINGLE) {
            config.useSingleServer().setAddress(target.urls().get(0));
        } else if (target.mode() == Target.Mode.CLUSTER) {
            config.useClusterServers().setNodeAddresses(target.urls());
        } else {
            config.useSentinelServers().setMasterName(target.service()).setSentinelAddresses(target.urls());
        }
        return config;
    }
}
