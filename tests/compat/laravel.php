<?php

// Laravel's queue and cache with phpredis, on the first address in NODES. As in a new application, the queue is in
// database 0 and the cache in database 1. It passes on redis-server too.

declare(strict_types=1);

use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

foreach (['Cache', 'Container', 'Queue', 'Redis'] as $component) {
    require_once "Illuminate/$component/autoload.php";
}

$expect = static function (string $what, mixed $actual, mixed $expected): void {
    if ($actual !== $expected) {
        throw new RuntimeException("$what is " . json_encode($actual) . ', not ' . json_encode($expected));
    }
};

[$host, $port] = explode(':', explode(',', getenv('NODES'))[0]);
$container = new Container();
$redis = new RedisManager($container, 'phpredis', [
    'default' => ['host' => $host, 'port' => (int) $port, 'database' => 0],
    'cache' => ['host' => $host, 'port' => (int) $port, 'database' => 1],
]);
$queue = new RedisQueue($redis);
$queue->setContainer($container);
$cache = new Repository(new RedisStore($redis, 'cache', 'cache'));

$queue->push('SendInvoice', ['order' => 7]);
$cache->put('page', 'html', 600);
$expect('the cached value', $cache->get('page'), 'html');

$cache->flush();
$expect('the value after the flush', $cache->get('page'), null);
$expect('the queue size after the flush', $queue->size(), 1);

$job = $queue->pop();
$expect('the job', [$job->getName(), $job->payload()['data']], ['SendInvoice', ['order' => 7]]);
$job->delete();
$expect('the final queue size', $queue->size(), 0);

// One script moves and returns all due jobs. phpredis turns its failure into an empty queue.
$queue->later(0, 'Report', str_repeat('j', 1000));
$connection = $redis->connection()->client();
$payload = $connection->zRange('queues:default:delayed', 0, 0)[0];
foreach (array_chunk(range(1, 42_000), 1000) as $numbers) {
    $jobs = array_map(fn (int $number) => [1, str_replace('"jjjjj', "\"$number", $payload)], $numbers);
    $connection->zAdd('queues:default:delayed', ...array_merge(...$jobs));
}
$expect('the first job of a backlog', $queue->pop()?->getName(), 'Report');
$expect('the size of the backlog', $queue->size(), 42_001);
