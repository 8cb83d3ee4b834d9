# frozen_string_literal: true

# The application of visitors.py, with Rails and the session store of redis-actionpack.
require "action_controller/railtie"
require "rack/handler/webrick"
require "redis-actionpack"

class Shop < Rails::Application
  config.root = __dir__
  config.eager_load = false
  config.cache_classes = true
  config.cache_store = :null_store
  config.logger = Logger.new($stderr)
  config.log_level = :warn
  config.secret_key_base = "for tests"
  config.session_store :redis_store, servers: [ENV.fetch("REDIS_URL")], expire_after: 3600
end
Shop.initialize!
Shop.routes.draw { get ":step(/:user)", to: "visits#handle" }

class VisitsController < ActionController::Base
  def handle
    case params[:step]
    when "login"
      reset_session
      session.update(user: params[:user], count: 0)
    when "add" then session[:count] += 1
    when "logout" then reset_session
    end
    render plain: session[:user] ? "#{session[:user]} #{session[:count]}" : "anonymous"
  end
end

Rack::Handler::WEBrick.run(Rails.application, Host: "127.0.0.1", Port: 0, AccessLog: []) do |server|
  puts "http://127.0.0.1:#{server[:Port]}"
  $stdout.flush
end
