# frozen_string_literal: true

# Sidekiq in Sentinel mode: a producer, and workers with a concurrency of 40. `apps.rs` describes the protocol.

require 'json'
require 'set'
require 'sidekiq/cli'
require 'sidekiq/launcher'

PAYLOAD = 'x' * 200
JOB_SECONDS = 0.02
REPORT = { accepted: 0, repeated: 0, errors: Hash.new(0) } # rubocop:disable Style/MutableConstant
RAN = Set.new
PENDING = Set.new
RECORDS = Mutex.new

# Records its run in this process, where no fault can lose the record.
class Job
  include Sidekiq::Worker

  # @param id [Integer]
  # @param _payload [String]
  # @return [void]
  def perform(id, _payload)
    RECORDS.synchronize do
      REPORT[:repeated] += 1 unless RAN.add?(id)
      PENDING.delete(id)
    end
    sleep JOB_SECONDS
  end
end

# @param error [Exception]
# @return [void]
def count(error)
  RECORDS.synchronize { REPORT[:errors][error.message.gsub(/\d+/, 'N')[0, 80]] += 1 }
end

# @param ids [Array<Integer>]
# @return [void]
def submit(ids)
  Job.perform_bulk(ids.map { |id| [id, PAYLOAD] })
  RECORDS.synchronize do
    REPORT[:accepted] += ids.size
    PENDING.merge(ids.reject { |id| RAN.include?(id) })
  end
rescue Redis::BaseError, SystemCallError => e
  count(e)
end

sentinels = ENV.fetch('NODES').split(',').map { |node| %i[host port].zip(node.split(':')).to_h }
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :fatal)
Sidekiq.options.merge!(queues: ['default'], concurrency: 40, error_handlers: [->(error, _) { count(error) }])
# A worker that gives up on a reply can lose the job in it, whatever the server does.
Sidekiq.redis = { url: "redis://#{ENV.fetch('SERVICE')}", sentinels:, network_timeout: 60 }
Redis.silence_deprecations = true
$stdout.sync = true

order = { rate: 0, backlog: 0 }
producer = Thread.new do
  id = 0
  loop do
    jobs = [order[:rate] / 10, order[:backlog] - PENDING.size].min
    submit(Array.new(jobs) { id += 1 }) if jobs.positive?
    sleep 0.1
  end
end
producer.abort_on_exception = true

workers = nil
$stdin.each_line do |line|
  order = JSON.parse(line, symbolize_names: true)
  if order[:work]
    workers ||= Sidekiq::Launcher.new(Sidekiq.options).tap(&:run)
  else
    workers&.quiet
    workers = nil
  end
  puts(RECORDS.synchronize { JSON.generate(REPORT.merge(pending: PENDING.size)) })
end
exit!(true)
