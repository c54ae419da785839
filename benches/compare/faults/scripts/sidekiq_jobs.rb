# frozen_string_literal: true

# Sidekiq, with a concurrency of 5. `application.rs` describes the protocol.

require 'sidekiq/cli'
require 'sidekiq/launcher'

# Reports that it ran.
class Job
  include Sidekiq::Worker

  # @param number [Integer]
  # @return [void]
  def perform(number)
    $stdout.write("ran #{number}\n")
  end
end

role, settings = ARGV
$stdout.sync = true
Redis.silence_deprecations = true
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :warn)
Sidekiq.options.merge!(queues: ['default'], concurrency: 5, error_handlers: [->(error, _) { warn error.inspect }])
if settings == 'recipe'
  require_relative 'recipes/sidekiq'
elsif ENV.key?('PROXY_URL')
  Sidekiq.redis = { url: ENV.fetch('PROXY_URL') }
else
  sentinels = ENV.fetch('RAFTLINE_ADDR').split(',').map { |address| %i[host port].zip(address.split(':')).to_h }
  Sidekiq.redis = { url: 'redis://raftline/1', sentinels: }
end

if role == 'worker'
  Sidekiq::Launcher.new(Sidekiq.options).run
  sleep
end
$stdin.each_line(chomp: true) do |number|
  Job.perform_async(number.to_i)
  puts "added #{number}"
rescue StandardError => e
  warn e.inspect
  puts "failed #{number}"
end
