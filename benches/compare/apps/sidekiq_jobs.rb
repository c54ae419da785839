# frozen_string_literal: true

# Sidekiq: 10 threads submit the jobs, then one process runs them with a concurrency of 10. `mod.rs` describes the
# protocol.

require 'json'
require 'sidekiq/cli'
require 'sidekiq/launcher'

DONE = Queue.new
PAYLOAD = 'x' * 200
THREADS = 10

# Records that it ran.
class Job
  include Sidekiq::Worker

  # @param _payload [String]
  # @return [void]
  def perform(_payload)
    DONE << jid
  end
end

# @return [Float] seconds
def now
  Process.clock_gettime(Process::CLOCK_MONOTONIC)
end

# @return [Float] the latency in seconds
def submit
  start = now
  Job.perform_async(PAYLOAD)
  now - start
end

# @param count [Integer]
# @return [Hash]
def run(count)
  start = now
  producers = Array.new(THREADS) { |first| Thread.new { (first...count).step(THREADS).map { submit } } }
  latencies = producers.flat_map(&:value)
  Sidekiq::Launcher.new(Sidekiq.options).run
  { done: Array.new(count) { DONE.pop }, seconds: now - start, latencies: }
end

# @param count [Integer]
# @return [nil]
def fill(count)
  Job.perform_bulk([[PAYLOAD]] * count)
  nil
end

Sidekiq.options.merge!(queues: ['default'], concurrency: THREADS)
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :error)
Redis.silence_deprecations = true
$stdout.sync = true
$stdin.each_line do |line|
  action, host, port, count = line.split
  # The child exits without stopping its workers, which would take seconds.
  child = fork do
    Sidekiq.redis = { url: "redis://#{host}:#{port}" }
    puts JSON.generate(action == 'fill' ? fill(count.to_i) : run(count.to_i))
    exit!(true)
  end
  abort "#{action} failed" unless Process.wait2(child).last.success?
end
