# frozen_string_literal: true

# config/initializers/sidekiq.rb
sentinels = ENV.fetch('RAFTLINE_ADDR').split(',').map { |address| %i[host port].zip(address.split(':')).to_h }
Sidekiq.redis = { url: 'redis://raftline', sentinels:, connect_timeout: 1, network_timeout: 5 }
