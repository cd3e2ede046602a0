# Runs Sidekiq against two nodes of an empty store: ruby job_queues.rb PORT PORT.
#
# The producer uses the first node, and the worker the second. The worker is Sidekiq's own command with the default
# settings, and loads this file for its job.
#
# Run this by hand, with the gem `sidekiq` 7.3. It takes a minute, because Sidekiq waits before a retry.
require "sidekiq"
require "sidekiq/api"
require "tmpdir"

SCRIPT = File.expand_path(__FILE__)
PLAIN = Array.new(10) { |number| "plain#{number}" }
# Sidekiq first looks for delayed jobs within 15 seconds, so a shorter delay would prove nothing.
DELAY = 20

def records = File.readlines("runs").map(&:split)
def runs = records.map(&:first).tally

# Records a run. In its first run, `flaky` fails, and `stuck` never ends.
class Job
  include Sidekiq::Job

  def perform(name)
    is_first = !runs.key?(name)
    File.write("runs", "#{name} #{Time.now.to_f}\n", mode: "a")
    raise "the first run fails" if is_first && name == "flaky"
    sleep if is_first && name == "stuck"
  end
end

def check(what, is_true)
  raise "it is not true that #{what}; the runs are #{runs}" unless is_true
end

def wait_until(what)
  deadline = Time.now + 120
  until yield
    check(what, Time.now < deadline)
    sleep 0.1
  end
end

# Runs a worker during the block, and kills it with SIGKILL.
def with_worker(port)
  command = [RbConfig.ruby, Gem.bin_path("sidekiq", "sidekiq"), "--require", SCRIPT]
  pid = spawn({"REDIS_URL" => "redis://127.0.0.1:#{port}"}, *command, [:out, :err] => "log")
  begin
    yield
    # The worker only logs the errors of its housekeeping.
    check("the worker has logged no error", !File.read("log").match?(/RedisClient|ERROR/))
  ensure
    Process.kill("KILL", pid)
    Process.wait(pid)
    warn File.read("log")
  end
end

def check_sidekiq(first, second)
  ENV["REDIS_URL"] = "redis://127.0.0.1:#{first}"
  began = Time.now
  [*PLAIN, "flaky"].each { |name| Job.perform_async(name) }
  Job.perform_in(DELAY, "delayed")
  with_worker(second) do
    wait_until("the heartbeat has counted all runs") { Sidekiq::Stats.new.processed == PLAIN.size + 3 }
    # The histograms are written with `BITFIELD`.
    wait_until("the runs have a histogram") do
      Sidekiq::Metrics::Query.new.for_job("Job").job_results["Job"].hist.values.flatten.sum > 0
    end
    Job.perform_async("stuck")
    wait_until("the job runs") { runs["stuck"] }
  end
  # A job dies with its worker, because the free edition takes it with a plain `BRPOP`.
  with_worker(second) do
    Job.perform_async("next")
    wait_until("the next job runs") { runs["next"] }
  end
  stats = Sidekiq::Stats.new
  check("no job is left", [stats.enqueued, stats.scheduled_size, stats.retry_size].all?(&:zero?))
  check("only one job has run twice", runs == [*PLAIN, "flaky", "flaky", "delayed", "stuck", "next"].tally)
  check("the delayed job has waited", records.to_h["delayed"].to_f >= began.to_f + DELAY)
end

unless Sidekiq.server?
  Dir.mktmpdir do |directory|
    Dir.chdir(directory) do
      File.write("runs", "")
      check_sidekiq(*ARGV)
    end
  end
end
