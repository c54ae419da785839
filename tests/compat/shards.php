<?php

// The Cluster client of phpredis on three shards. shards.rs describes a round.

declare(strict_types=1);

$tags = ['{a}', '{b}', '{c}'];
$seeds = explode(',', getenv('NODES'));
$connect = fn () => new RedisCluster(null, $seeds, 5, 5, false, getenv('PASSWORD'), ['cafile' => getenv('CA')]);
// phpredis returns false for an error reply.
$reply = fn (mixed $value) => $value ?: throw new RedisClusterException('an error reply');
$expect = fn (mixed $value, mixed $wanted) => $reply($value) === $wanted || throw new LogicException("got $value");

for ($number = 1;; $number++) {
    try {
        // As in a web application, each round has a new client. Only an exception ends its subscription.
        $client = $connect();
        foreach ($tags as $tag) {
            $key = "{$tag}phpredis";
            $reply($client->set($key, "$number"));
            $expect($client->get($key), "$number");
            $expect($client->eval("return redis.call('GET', KEYS[1])", [$key], 1), "$number");
            $client->multi();
            $client->incr("$key:1");
            $client->incr("$key:2");
            $expect(...array_map($reply, $reply($client->exec())));
            $client->del("$key:queue");
            $expect($reply($client->blPop(["$key:queue"], 0))[1], 'job');
        }
        $client->publish('news', 'hello');
        $awaited = $tags;
        $client->subscribe(['news'], function ($client, $channel, $message) use (&$awaited) {
            $awaited = array_diff($awaited, [$message]) ?: throw new UnderflowException();
        });
    } catch (UnderflowException) {
        echo "phpredis\n";
    } catch (RedisClusterException | RedisException $error) {
        fwrite(STDERR, "phpredis: {$error->getMessage()}\n");
    }
    usleep(100_000);
}
