<?php

// The Cluster client of phpredis on three shards. shards/clients.rs describes a round.

declare(strict_types=1);

$tags = ['{a}', '{b}', '{c}'];
$seeds = explode(',', getenv('NODES'));
$connect = fn () => new RedisCluster(null, $seeds, 5, 5, false, getenv('PASSWORD'), ['cafile' => getenv('CA')]);
// phpredis returns false for an error reply.
$reply = fn (mixed $value) => $value ?: throw new RedisClusterException('an error reply');
$expect = fn (mixed $value, mixed $wanted) => $reply($value) === $wanted || throw new LogicException("got $value");

$attempt = function (callable $work, string $name = 'phpredis') {
    try {
        $work();
    } catch (RedisClusterException | RedisException $error) {
        fwrite(STDERR, "$name: {$error->getMessage()}\n");
        usleep(100_000); // An application's backoff: phpredis has none.
    } catch (LogicException $error) {
        // An exception would not end the subscription.
        fwrite(STDERR, "$error\n");
        exit(1);
    }
};

$round = function () use ($tags, $connect, $reply, $expect) {
    static $counts = [];
    // As in a web application, each round has a new client.
    $client = $connect();
    $value = uniqid();
    foreach ($tags as $tag) {
        $key = "{$tag}phpredis";
        $reply($client->set($key, $value));
        $expect($client->get($key), $value);
        $expect($client->eval("return redis.call('GET', KEYS[1])", [$key], 1), $value);
        $client->multi();
        $client->incr("$key:1");
        $client->incr("$key:2");
        [$one, $other] = array_map($reply, $reply($client->exec()));
        $expect($one, $other);
        $counts[$key] = $one > ($counts[$key] ?? 0) ? $one : throw new LogicException("$key:1 fell to $one");
        $client->del("$key:queue");
        $expect($reply($client->blPop(["$key:queue"], 0))[1], 'job');
    }
    $client->publish('news', 'hello');
    echo "phpredis\n";
};

// Only a failed read ends a subscription, so the callback runs the rounds.
$listen = function () use ($tags, $connect, $attempt, $round) {
    $awaited = $tags;
    $connect()->subscribe(['news'], function ($client, $channel, $message) use (&$awaited, $tags, $attempt, $round) {
        $awaited = array_diff($awaited, [$message]);
        if ($awaited === []) {
            $awaited = $tags;
            $attempt($round);
        }
    });
};

while (true) {
    $attempt($listen, 'phpredis subscription');
}
