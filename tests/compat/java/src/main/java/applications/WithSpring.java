package applications;

import io.lettuce.core.ClientOptions.DisconnectedBehavior;
import java.io.IOException;
import java.io.StringReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.springframework.boot.Banner;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.ssl.SslAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.data.redis.autoconfigure.DataRedisAutoConfiguration;
import org.springframework.boot.data.redis.autoconfigure.LettuceClientOptionsBuilderCustomizer;
import org.springframework.context.annotation.Bean;
import org.springframework.data.redis.connection.stream.Consumer;
import org.springframework.data.redis.connection.stream.ReadOffset;
import org.springframework.data.redis.connection.stream.StreamOffset;
import org.springframework.data.redis.core.ListOperations;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.listener.ChannelTopic;
import org.springframework.data.redis.listener.RedisMessageListenerContainer;
import org.springframework.data.redis.stream.StreamMessageListenerContainer;
import org.springframework.data.redis.stream.StreamMessageListenerContainer.StreamReadRequest;

/** The activities of Spring Data Redis, on the template that Spring Boot configures with Lettuce. */
final class WithSpring {
    private static final String GROUP = "workers";

    /** An application without beans of its own. */
    @ImportAutoConfiguration({DataRedisAutoConfiguration.class, SslAutoConfiguration.class})
    static class Defaults {
    }

    /** An application with the manual's bean. */
    static class Manual extends Defaults {
        @Bean
        LettuceClientOptionsBuilderCustomizer neverResend() {
            return options -> options.disconnectedBehavior(DisconnectedBehavior.REJECT_COMMANDS);
        }
    }

    private WithSpring() {
    }

    static List<Activity> activities(Target target) throws IOException {
        Class<?> application = target.mode() == Target.Mode.MANUAL ? Manual.class : Defaults.class;
        StringRedisTemplate template = boot(application, properties(target));
        if (target.mode() == Target.Mode.REPLICAS) {
            return List.of(new Reads("spring read", template.opsForValue()::set, template.opsForValue()::get));
        }
        ListOperations<String, String> lists = template.opsForList();
        Activity requests = new Requests("spring request", lists::rightPush, key -> lists.range(key, 0, -1));
        Deliveries pops = new Deliveries("spring pop", lists::rightPush);
        pops.consume(() -> pops.receive(lists.leftPop(pops.key(), Duration.ofSeconds(Deliveries.BLOCK_SECONDS))));
        if (target.mode() == Target.Mode.CLUSTER) {
            // Spring has no transactions on a Cluster client.
            return List.of(requests, messages(template), pops, stream(template));
        }
        return List.of(requests, messages(template), pops, new Transactions(template), stream(template));
    }

    static StringRedisTemplate boot(Class<?> application, Properties properties) {
        return new SpringApplicationBuilder(application)
            .bannerMode(Banner.Mode.OFF)
            // Boot's starter has no pool, but would use the one that Jedis puts on this class path.
            .properties("spring.data.redis.lettuce.pool.enabled=false")
            .properties(properties)
            .run()
            .getBean(StringRedisTemplate.class);
    }

    private static Properties properties(Target target) throws IOException {
        Properties properties = new Properties();
        if (target.mode() == Target.Mode.MANUAL) {
            properties.load(new StringReader(Target.unsecured("application.properties")));
        } else if (target.mode() == Target.Mode.REPLICAS) {
            properties.put("spring.data.redis.lettuce.read-from", "anyReplica");
        }
        if (target.mode() == Target.Mode.SINGLE) {
            properties.put("spring.data.redis.url", target.urls().get(0));
        } else if (target.mode() == Target.Mode.CLUSTER) {
            properties.put("spring.data.redis.cluster.nodes", String.join(",", target.nodes()));
        } else {
            properties.put("spring.data.redis.sentinel.master", target.service());
            properties.put("spring.data.redis.sentinel.nodes", String.join(",", target.nodes()));
        }
        return properties;
    }

    private static Activity messages(StringRedisTemplate template) {
        Deliveries messages = new Deliveries("spring message", template::convertAndSend);
        RedisMessageListenerContainer container = new RedisMessageListenerContainer();
        container.setConnectionFactory(template.getRequiredConnectionFactory());
        container.setErrorHandler(messages::failed);
        container.addMessageListener(
            (message, pattern) -> messages.receive(new String(message.getBody(), StandardCharsets.UTF_8)),
            ChannelTopic.of(messages.key()));
        container.afterPropertiesSet();
        container.start();
        return messages;
    }

    private static Activity stream(StringRedisTemplate template) {
        var streams = template.opsForStream();
        Deliveries entries = new Deliveries("spring stream", (key, number) -> streams.add(key, Map.of("n", number)));
        streams.createGroup(entries.key(), GROUP);
        var request = StreamReadRequest.builder(StreamOffset.create(entries.key(), ReadOffset.lastConsumed()))
            .consumer(Consumer.from(GROUP, "worker"))
            .autoAcknowledge(false)
            // Like every activity, it continues after an error. By default, the first one would end it.
            .cancelOnError(error -> false)
            .errorHandler(error -> {
                entries.failed(error);
                Activity.pause();
            })
            .build();
        var container = StreamMessageListenerContainer.create(template.getRequiredConnectionFactory());
        container.register(request, entry -> {
            entries.receive(entry.getValue().get("n"));
            entries.attempt(() -> streams.acknowledge(GROUP, entry));
        });
        container.start();
        return entries;
    }
}
