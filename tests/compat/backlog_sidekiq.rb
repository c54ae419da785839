# frozen_string_literal: true

# Sidekiq works through a backlog. See `disk_pause.rs`.

require 'sidekiq/cli'
require 'sidekiq/launcher'

# Records that it ran.
class Job
  include Sidekiq::Worker

  def perform(number)
    sleep 0.5
    File.write(ENV.fetch('DONE'), "#{number}\n", mode: 'a')
  end
end

Sidekiq.options[:queues] = ['default']
Sidekiq.redis = { url: "redis://#{ENV.fetch('NODES')}" }
Redis.silence_deprecations = true
ENV.fetch('JOBS').to_i.times { |number| Job.perform_async(number) }
Sidekiq::Launcher.new(Sidekiq.options).run
sleep
