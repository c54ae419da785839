package applications;

import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import org.springframework.data.redis.core.RedisOperations;
import org.springframework.data.redis.core.SessionCallback;
import org.springframework.data.redis.core.StringRedisTemplate;

/** Appends each number to two lists in one of Spring's transactions. Even after an error, both or neither have it. */
final class Transactions extends Activity {
    private final Ledger ledger = new Ledger();
    private final StringRedisTemplate template;

    Transactions(StringRedisTemplate template) {
        super("spring transaction");
        this.template = template;
    }

    @Override
    void round(long number) {
        List<Object> replies = template.execute(new SessionCallback<List<Object>>() {
            @Override
            public <K, V> List<Object> execute(RedisOperations<K, V> session) {
                session.multi();
                // The session is this template, bound to one connection.
                template.opsForList().rightPush(key() + ":first", Long.toString(number));
                template.opsForList().rightPush(key() + ":second", Long.toString(number));
                return session.exec();
            }
        });
        if (replies.size() != 2) {
            throw new IllegalStateException("EXEC returned " + replies);
        }
        ledger.acknowledge(number);
        completed();
    }

    @Override
    List<String> check() {
        List<String> first = template.opsForList().range(key() + ":first", 0, -1);
        List<String> second = template.opsForList().range(key() + ":second", 0, -1);
        return Stream.concat(faults(first, second), faults(second, first)).distinct().toList();
    }

    private Stream<String> faults(List<String> list, List<String> other) {
        Set<String> paired = new HashSet<>(other);
        return Stream.concat(ledger.compare(list, "damaged").stream(),
            list.stream().filter(number -> !paired.contains(number)).map(number -> "damaged " + number + " is torn"));
    }
}
