package applications;

import java.io.File;
import java.io.IOException;
import java.util.Properties;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Increments a counter with Spring and then with Redisson, configured by the files in the working directory. */
public final class Secured {
    private Secured() {
    }

    public static void main(String[] arguments) throws IOException {
        Main.haltOnException();
        var template = WithSpring.boot(WithSpring.Manual.class, new Properties());
        System.out.println(template.opsForValue().increment("app/visits"));
        RedissonClient client = Redisson.create(Config.fromYAML(new File("redisson.yaml")));
        System.out.println(client.getAtomicLong("app/visits").incrementAndGet());
        Runtime.getRuntime().halt(0);
    }
}
