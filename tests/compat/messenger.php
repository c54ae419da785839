<?php

// Ordinary uses of Symfony Messenger's Redis transport, then a stream of messages until the input ends. Every sent
// message must arrive exactly once, in order.

declare(strict_types=1);

use Symfony\Component\Messenger\Bridge\Redis\Transport\Connection;
use Symfony\Component\Messenger\Bridge\Redis\Transport\RedisTransport;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Stamp\DelayStamp;

require_once 'Symfony/Component/Messenger/autoload.php';
require_once 'Symfony/Component/Messenger/Bridge/Redis/autoload.php';

$nodes = explode(',', getenv('NODES'));
$connect = static fn (string $node, array $options): RedisTransport => new RedisTransport(
    Connection::fromDsn("redis://$node/messages", $options + ['delete_after_ack' => true])
);
$message = static fn (int $number): Envelope => new Envelope((object) ['number' => $number]);
$receive = static function (RedisTransport $transport, int $expected): Envelope {
    for ($end = time() + 60; time() < $end;) {
        foreach ($transport->get() as $envelope) {
            $number = $envelope->getMessage()->number;
            return $number === $expected ? $envelope : throw new RuntimeException("got $number, not $expected");
        }
    }
    throw new RuntimeException("message $expected is lost");
};
$sender = $connect($nodes[0], ['consumer' => 'crashed']);
$worker = $connect(end($nodes), ['consumer' => 'worker', 'redeliver_timeout' => 0, 'claim_interval' => 0]);
$redis = new Redis();
[$host, $port] = explode(':', $nodes[0]);
$redis->connect($host, (int) $port);

// The worker claims a message that another consumer never acknowledged.
$sender->send($message(-1));
$receive($sender, -1);
$worker->ack($receive($worker, -1));

$sender->send($message(-2)->with(new DelayStamp(50)));
$worker->reject($receive($worker, -2));

// The sender stays ahead, so that messages are queued when a leader fails.
stream_set_blocking(STDIN, false);
for ($sent = 0, $received = 0; fread(STDIN, 1) === '' && !feof(STDIN); usleep(20_000)) {
    $sender->send($message($sent++));
    if ($sent > 3) {
        $worker->ack($receive($worker, $received++));
        $redis->incr('messenger');
    }
}
while ($received < $sent) {
    $worker->ack($receive($worker, $received++));
}
if ($redis->xLen('messages') !== 0) {
    throw new RuntimeException('acknowledged messages remain in the stream');
}
