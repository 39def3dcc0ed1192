"""Healthy set-ups. The kinds of outcome are `refused`, `lost`, `exit`, `stderr` and `overrun`."""

import asyncio
import time
from collections import Counter, namedtuple

from deployment import eventually
from users import LEASE, TRY_SECONDS, calling, repeat

Scenario = namedtuple("Scenario", "name run expected in_turn margins")
SCENARIOS = {}
SLOW_FSYNC_MS = 250


def scenario(expected=(), in_turn=False, **margins):
    """Registers a scenario.

    `margins` is how far the tree may exceed the last release, by kind. `expected` has the counts that are correct, if
    they are not 0. Subjects run together, or `in_turn` if their competition for the CPU would change the outcome.
    """

    def register(run):
        SCENARIOS[run.__name__] = Scenario(run.__name__, run, Counter(expected), in_turn, Counter(margins))
        return run

    return register


def everyday_cli(users):
    users.cli("ping")
    users.cli("run", "plain", "--", "true")
    users.cli("run", "failing", "--", "sh", "-c", "exit 3", code=3)
    users.cli("run", "pipeline", "--", "sh", "-c", "seq 1000 | sort | tail -n 1")
    repeat(lambda: users.cli("run", "--wait=60", "queue", "--", "sleep", "0.1"), 5, per_second=20)
    hosts = [users.spawn("run", "--once=1", "--wait=60", "migration", "--", "echo", "ran") for _ in range(3)]
    assert "".join(map(users.finish, hosts)) == "ran\n", "the job did not run exactly once"


def everyday_python(users):
    client = users.python()

    def blocking():
        with users.call(60):
            client.with_lock("threads", lambda *_: time.sleep(0.05), wait=60)
        with users.call(3 * TRY_SECONDS):
            client.once(users.new_key(), 1, lambda *_: None)

    async def task(client):
        with users.call(60):
            await client.with_lock("tasks", lambda _: asyncio.sleep(0.05), wait=60)

    async def tasks():
        async with users.library.AsyncClient.from_env() as client:
            await asyncio.gather(*(task(client) for _ in range(5)))

    with calling(blocking, 5, per_second=20):
        asyncio.run(tasks())


def everyday_use(users):
    with calling(lambda: users.http_work(seconds=1), 20, per_second=4):
        everyday_cli(users)
        everyday_python(users)


def fill(servers, users, connections, locks, jobs=0):
    """Loads the servers, and then uses each idle connection and runs a new job."""
    if jobs:
        users.store_jobs(jobs)
    leader = servers.leader()
    streams = [stream for _ in range(connections) if (stream := users.connect(leader))]
    for _ in range((locks - connections) // 100):
        users.take_locks(streams[0], 100)
    for stream in streams:
        users.take_locks(stream, 1)
    users.new_job()


def survive(users, event, jobs, holds):
    with users.running_jobs(jobs), users.python_holds(holds):
        event()
        time.sleep(LEASE + 2)
    users.new_job()


@scenario()
def serve_everyday(servers, users):
    servers.standalone()
    everyday_use(users)
    users.cli("status")


@scenario()
def mio_everyday(servers, users):
    servers.mio()
    everyday_cli(users)
    everyday_python(users)


@scenario()
def cluster_everyday(servers, users):
    servers.cluster()
    everyday_use(users)
    users.cli("cluster", "status")


@scenario()
def serve_slow_disk(servers, users):
    servers.standalone(fsync_ms=SLOW_FSYNC_MS)
    everyday_use(users)


@scenario(refused=5)
def cluster_slow_disk(servers, users):
    servers.cluster(fsync_ms=SLOW_FSYNC_MS)
    everyday_use(users)


@scenario()
def serve_64_mib(servers, users):
    servers.standalone(mib=64)
    fill(servers, users, connections=1000, locks=50_000, jobs=20_000)
    servers.upgrade()
    users.new_job()


@scenario()
def serve_128_mib_http(servers, users):
    servers.standalone(mib=128)
    repeat(lambda: users.http_work(seconds=5), 500, per_second=100)


@scenario(in_turn=True, refused=250)
def serve_32_mib_http_burst(servers, users):
    """Clients all connect before the first one sends, as with `asyncio.gather`. The margin is 5 % of them."""
    servers.standalone(mib=32)
    for _ in range(2):
        users.http_burst(2500)
    users.new_job()


@scenario()
def serve_256_mib(servers, users):
    servers.standalone(mib=256)
    fill(servers, users, connections=2000, locks=200_000, jobs=20_000)


@scenario()
def mio_32_mib(servers, users):
    servers.mio(mib=32)
    fill(servers, users, connections=1000, locks=100_000)


@scenario()
def cluster_128_mib(servers, users):
    servers.cluster(mib=128)
    fill(servers, users, connections=200, locks=10_000, jobs=5000)


@scenario()
def cluster_256_mib(servers, users):
    servers.cluster(mib=256)
    fill(servers, users, connections=100, locks=30_000, jobs=10_000)


@scenario(in_turn=True)
def serve_upgrade_64_mib(servers, users):
    servers.use_release()
    servers.standalone(mib=64)
    survive(users, servers.upgrade, jobs=100, holds=10)


@scenario()
def mio_upgrade(servers, users):
    servers.use_release()
    servers.mio()
    survive(users, servers.upgrade, jobs=10, holds=100)


@scenario()
def cluster_upgrade(servers, users):
    servers.use_release()
    servers.cluster()
    survive(users, servers.upgrade, jobs=10, holds=100)


@scenario()
def cluster_failover(servers, users):
    servers.cluster()
    survive(users, lambda: servers.stop(servers.leader()), jobs=10, holds=500)


@scenario(in_turn=True)
def cluster_failover_slow_disk(servers, users):
    servers.cluster(fsync_ms=SLOW_FSYNC_MS)
    survive(users, lambda: servers.stop(servers.leader()), jobs=10, holds=500)


@scenario(in_turn=True, refused=100)
def cluster_stall_slow_disk(servers, users):
    """One fsync takes 1.5 s. The margin is the calls of two seconds."""
    servers.cluster(fsync_ms=1)
    with users.running_jobs(5), calling(users.http_pool(200), 1000, per_second=50):
        for seconds, fsync_ms in ((2, SLOW_FSYNC_MS), (4, 1500), (1.5, SLOW_FSYNC_MS)):
            time.sleep(seconds)
            servers.delay_fsyncs(fsync_ms)


@scenario(expected={"refused": 5})
def short_wait_plain(servers, users):
    """A plain acquire fails within its wait while the server is paused (CA-1, CA-7)."""
    servers.standalone()
    clients = [users.python() for _ in range(5)]

    def acquire():
        with users.call(1):
            clients.pop().acquire(users.new_key(), min_work_budget=1, wait=1).release()

    servers.pause(4.5)
    repeat(acquire, 5, per_second=100)


@scenario()
def short_wait_scoped(servers, users):
    """Scoped calls and HTTP requests with a short wait outlast a brief pause, as try-locks do."""
    servers.standalone()
    client = users.python()
    http_acquire = users.http_pool(1)
    http_acquire()

    def work():
        with users.call(TRY_SECONDS):
            client.with_lock(users.new_key(), lambda *_: None, wait=1)

    servers.pause(2.5)
    with calling(work, 5, per_second=100):
        http_acquire(wait=1)


@scenario()
def late_jobs(servers, users):
    """Hosts start daily jobs after a random delay. Cron mails any output."""
    servers.standalone()
    for minutes in (0, 12, 50):
        schedule = time.strftime("%M %H * * *", time.gmtime(time.time() - 60 * minutes))
        run = ["run", "--schedule", schedule, "--zone=UTC", users.new_key(), "--", "echo", "ran"]
        assert users.cli(*run) + users.cli(*run) == "ran\n", "the job did not run exactly once"


@scenario()
def background_work(servers, users):
    """Scripts leave a logger, a short task or a daemon, and succeed."""
    servers.standalone()
    for script in (
        "exec > >(cat); echo done",
        "(sleep 0.2; echo done) &",
        "setsid sleep 5 > /dev/null 2>&1 & echo done",
    ):
        output = users.cli("run", "--once=1", users.new_key(), "--", "bash", "-c", script)
        assert output == "done\n", f"the work of `{script}` was cut short"


@scenario()
def clean_up_after_sigterm(servers, users):
    """A script's trap starts its clean-up in the background, and exits."""
    servers.standalone()
    script = "trap '(sleep 5; echo clean) & exit 1' TERM; echo started; sleep 60 & wait"
    job = users.spawn("run", "backup", "--", "sh", "-c", script)
    eventually(job.output.read_text)
    job.terminate()
    if "clean" not in users.finish(job, code=1):
        users.count("exit", "the clean-up was cut short")
