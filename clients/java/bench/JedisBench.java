package ticketing;

import java.util.List;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.params.SetParams;

/** Runs the load of {@link Bench} on Redis. Its arguments are {@code redis HOST:PORT}. */
final class JedisBench {
    private static final int MAX_TASKS = 64;
    private static final SetParams IF_FREE = SetParams.setParams().nx().px(30_000);
    private static final String UNLOCK =
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

    private JedisBench() { }

    public static void main(String[] args) throws Exception {
        LockOptions.check(args.length == 2, "usage: redis HOST:PORT");
        // The default pool has eight connections, for which the tasks would wait.
        var pool = new ConnectionPoolConfig();
        pool.setMaxTotal(MAX_TASKS);
        pool.setMaxIdle(MAX_TASKS);
        var address = HostAndPort.from(args[1]);
        try (var redis = RedisClient.builder().hostAndPort(address).poolConfig(pool).build()) {
            String unlock = redis.scriptLoad(UNLOCK);
            Bench.serve(key -> number -> {
                String value = Long.toString(number);
                Bench.expect("OK", redis.set(key, value, IF_FREE));
                Bench.expect(1L, redis.evalsha(unlock, List.of(key), List.of(value)));
            });
        }
    }
}
