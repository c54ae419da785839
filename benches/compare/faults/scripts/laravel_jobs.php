<?php

// Laravel's queue with Predis, because its driver for phpredis has no Sentinel mode. The worker is that of
// `queue:work`. `application.rs` describes the protocol.

declare(strict_types=1);

use Illuminate\Container\Container;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Contracts\Events\Dispatcher as Events;
use Illuminate\Events\Dispatcher;
use Illuminate\Queue\Capsule\Manager;
use Illuminate\Queue\Worker;
use Illuminate\Queue\WorkerOptions;
use Illuminate\Redis\RedisManager;

foreach (['Container', 'Events', 'Queue', 'Redis'] as $component) {
    require_once "Illuminate/$component/autoload.php";
}

[, $role] = $argv;
$log = static fn (Throwable $error) => fwrite(STDERR, $error->getMessage() . "\n");
$app = new Container();
$queues = new Manager($app);
$app->instance('queue', $queues->getQueueManager());
$app->instance('events', new Dispatcher($app));
$app->alias('events', Events::class);
$app->instance('Job', new class {
    public function fire(object $job, int $number): void
    {
        echo "ran $number\n";
        $job->delete();
    }
});

$config = [
    'database.redis' => [
        'client' => 'predis',
        'default' => getenv('PROXY_URL') ? ['url' => getenv('PROXY_URL')] : [
            ...array_map(fn ($address) => "tcp://$address", explode(',', getenv('RAFTLINE_ADDR'))),
            'options' => ['replication' => 'sentinel', 'service' => 'raftline', 'parameters' => ['database' => 1]],
        ],
    ],
    'queue.connections.redis' => ['driver' => 'redis', 'queue' => 'default', 'retry_after' => 90],
];
$app->instance('redis', new RedisManager($app, $config['database.redis']['client'], $config['database.redis']));
$queues->addConnection($config['queue.connections.redis']);

if ($role === 'worker') {
    $handler = new class ($log) implements ExceptionHandler {
        public function __construct(private Closure $log)
        {
        }

        public function report(Throwable $e): void
        {
            ($this->log)($e);
        }

        public function shouldReport(Throwable $e): bool
        {
            return true;
        }

        public function render($request, Throwable $e): void
        {
            throw $e;
        }

        public function renderForConsole($output, Throwable $e): void
        {
            throw $e;
        }
    };
    $options = new WorkerOptions();
    exit((new Worker($app['queue'], $app['events'], $handler, fn () => false))->daemon('default', 'default', $options));
}

while ($number = (int) fgets(STDIN)) {
    try {
        $queues->getConnection()->push('Job', $number);
        echo "added $number\n";
    } catch (Throwable $error) {
        $log($error);
        // The next web request would have a new client.
        $app['redis']->purge();
        echo "failed $number\n";
    }
}
