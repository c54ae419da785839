<?php

// Laravel's queue with phpredis: pushes the jobs one at a time, then reserves and deletes each, as one worker does.
// `mod.rs` describes the protocol.

declare(strict_types=1);

use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

foreach (['Container', 'Queue', 'Redis'] as $component) {
    require_once "Illuminate/$component/autoload.php";
}

$now = static fn (): float => hrtime(true) / 1e9;
$push = static fn (RedisQueue $queue): string => $queue->push('Job', str_repeat('x', 200));

$run = static function (RedisQueue $queue, int $count) use ($now, $push): array {
    [$start, $latencies, $done] = [$now(), [], []];
    while (count($latencies) < $count) {
        $before = $now();
        $push($queue);
        $latencies[] = $now() - $before;
    }
    while (count($done) < $count && $job = $queue->pop()) {
        $job->delete();
        $done[] = $job->getJobId();
    }
    return ['seconds' => $now() - $start, 'latencies' => $latencies, 'done' => $done];
};

$fill = static function (RedisQueue $queue, int $count) use ($push): void {
    [$id, $client, $key] = [$push($queue), $queue->getConnection(), $queue->getQueue(null)];
    $job = $client->lindex($key, -1);
    $copy = static fn (int $n): string => str_replace($id, sprintf('%032d', $n), $job);
    foreach (array_chunk(range(2, $count), 1000) as $numbers) {
        $client->rpush($key, ...array_map($copy, $numbers));
        $client->rpush("$key:notify", ...array_fill(0, count($numbers), 1));
    }
};

while ($line = fgets(STDIN)) {
    [$action, $host, $port, $count] = explode(' ', trim($line));
    $container = new Container();
    $redis = new RedisManager($container, 'phpredis', ['default' => ['host' => $host, 'port' => (int) $port]]);
    $queue = new RedisQueue($redis);
    $queue->setContainer($container);
    echo json_encode(['run' => $run, 'fill' => $fill][$action]($queue, (int) $count)), "\n";
}
