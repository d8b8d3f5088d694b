# Withdraws money from an account while it holds a reservation. docs/clients/http.md explains the rules that it follows.
#
# Ruby's standard library has no SQL driver, so the account is in a PStore. With a database, use the SQL statements
# from the PHP example on that page.

require 'json'
require 'net/http'
require 'pstore'
require 'securerandom'

URL = URI(ENV.fetch('LOCK_URL', 'http://127.0.0.1:7180'))
ACCOUNT = PStore.new('account-7.pstore')

def ask(method, parameters, retries = 2)
  answer = Net::HTTP.start(URL.hostname, URL.port, nil, use_ssl: URL.scheme == 'https', read_timeout: 15) do |http|
    http.send_request(method, '/v1/reservations', parameters.to_json, 'Content-Type' => 'application/json')
  end
  return JSON.parse(answer.body) if answer.code == '200'

  raise answer.is_a?(Net::HTTPServerError) ? IOError : RuntimeError, "#{answer.code} #{answer.body}"
rescue IOError, SystemCallError, Timeout::Error
  raise if (retries -= 1).negative?

  sleep 1
  retry
end

def fenced(token)
  ACCOUNT.transaction do
    raise 'the account has a greater token' if token < ACCOUNT.fetch(:token, 1)

    ACCOUNT[:token] = token
    yield
  end
end

def now_ms
  Process.clock_gettime(Process::CLOCK_MONOTONIC, :millisecond)
end

sent = now_ms
held = ask('POST', { name: 'accounts/7', holder: SecureRandom.hex, for: '30s', wait: '5s' })
begin
  balance = fenced(held['token']) { ACCOUNT.fetch(:balance, 100) }
  price = 10 # for example, from a slow call
  raise 'the lock is no longer valid' if now_ms - sent >= held['valid_ms']

  fenced(held['token']) { ACCOUNT[:balance] = balance - price }
  puts 'done'
ensure
  begin
    ask('DELETE', { id: held['id'] })
  rescue StandardError => e
    warn "the lock stays taken until its term ends: #{e.message}"
  end
end
