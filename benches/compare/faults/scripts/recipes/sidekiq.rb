# frozen_string_literal: true

# config/initializers/sidekiq.rb
login = { username: ENV.fetch('RAFTLINE_USER', nil), password: ENV.fetch('RAFTLINE_PASSWORD', nil) }
tls = { ssl: ENV.key?('RAFTLINE_CA'), ssl_params: { ca_file: ENV.fetch('RAFTLINE_CA', nil) } }
nodes = ENV.fetch('RAFTLINE_ADDR').split(',').map { |address| %i[host port].zip(address.split(':')).to_h }
sentinels = nodes.map { |node| node.merge(login) }
Sidekiq.redis = { url: 'redis://raftline', sentinels:, **login, **tls, connect_timeout: 1, network_timeout: 5 }
