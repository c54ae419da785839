<?php

// Laravel's queue with phpredis works through a backlog. See `disk_pause.rs`. Unlike `queue:work`, this loop ends on
// any exception.

declare(strict_types=1);

use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

foreach (['Container', 'Queue', 'Redis'] as $component) {
    require_once "Illuminate/$component/autoload.php";
}

[$host, $port] = explode(':', getenv('NODES'));
$container = new Container();
$redis = new RedisManager($container, 'phpredis', ['default' => ['host' => $host, 'port' => (int) $port]]);
$queue = new RedisQueue($redis);
$queue->setContainer($container);
foreach (range(1, (int) getenv('JOBS')) as $number) {
    $queue->push('Job', $number);
}
while (true) {
    $job = $queue->pop();
    usleep(50_000);
    if ($job) {
        file_put_contents(getenv('DONE'), $job->payload()['data'] . "\n", FILE_APPEND);
        $job->delete();
    }
}
