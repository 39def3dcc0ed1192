"""Fork, interpreter exit and gevent."""

from __future__ import annotations

from support import ServerTest

PATCH = "from gevent import monkey; monkey.patch_all()\n"


class Processes(ServerTest):
    def test_pool_workers_share_a_module_level_client(self) -> None:
        program = """
            import multiprocessing
            context = multiprocessing.get_context("fork")

            def work(_):
                with client.acquire("k", **TERMS) as ticket:
                    return ticket._hold.request_id

            with context.Pool(3) as pool:  # forks while the client connects
                ids = pool.map(work, range(30))
            with warm_up(client).acquire("parent", auto_renew=True, **TERMS):
                with context.Pool(3, maxtasksperchild=1) as pool:
                    ids += pool.map(work, range(30), 5)
            assert len({*ids, work(0)}) == 61
        """
        self.run_program(self.serve(), program)

    def test_child_leaves_the_parents_block_without_releasing(self) -> None:
        program = """
            with warm_up(client), client.lock("k", **TERMS) as ticket:
                if os.fork() == 0:
                    assert ticket.remaining() == 0 and ticket.loss
                    client.acquire("child", **TERMS).release()
                    sys.exit()
                assert os.wait()[1] == 0
                assert ticket.release() is Released.RELEASED
        """
        for prelude in ("", PATCH):
            self.run_program(self.serve(), program, prelude)

    def test_signal_during_fork_does_not_stall_the_client(self) -> None:
        # Python runs the handler of a signal that arrives during `fork` inside the first fork hook.
        prelude = "import os, signal; os.register_at_fork(after_in_parent=lambda: signal.raise_signal(signal.SIGUSR1))"
        program = """
            ticket, outcomes = client.acquire("k", **TERMS), []
            signal.signal(signal.SIGUSR1, lambda *_: outcomes.append(ticket.release()))
            if os.fork() == 0:
                os._exit(0)
            os.wait()
            assert outcomes == [Released.RELEASED]
        """
        self.run_program(self.serve(), program, prelude)

    def test_finalizer_may_close_the_client_at_exit(self) -> None:
        prelude = "import atexit; late = []; atexit.register(lambda: [hook() for hook in late])"
        program = """
            class Service:
                def __init__(self, client):
                    self.client = client

                def __del__(self):
                    self.client.__exit__()

            services = [Service(client)]
            if os.fork():
                assert os.wait()[1] == 0
                if sys.version_info[:2] != (3, 12):  # which cannot start threads in an exit handler
                    late.append(lambda: services.append(Service(Client.from_env())))
        """
        self.run_program(self.serve(), program, prelude)

    def test_exit_keeps_locks_while_a_daemon_thread_runs(self) -> None:
        program = """
            import threading
            entered = threading.Event()

            def work(ticket):
                with client.acquire("own", **TERMS):
                    entered.set()
                    time.sleep(LEASE)

            threading.Thread(target=work, args=(client.acquire("passed", **TERMS),), daemon=True).start()
            entered.wait()
            client.acquire("dropped", **TERMS).drop()
        """
        address = self.serve()
        self.assertIn("2 lock(s) stay held", self.run_program(address, program))
        client = self.client(address)
        self.assert_held(client, "own")
        self.assert_held(client, "passed")
        self.assertTrue(self.is_free(client, "dropped"))

    def test_gevent_may_patch_at_any_time(self) -> None:
        program = """if True:
            import gevent, gevent.event
            lock, tokens = warm_up(client).lock("k", **TERMS), []

            @lock
            def work():
                gevent.sleep(0.001)
                tokens.append(lock.ticket.token)

            with lock:
                killed = gevent.spawn(work)
                gevent.sleep(0.01)
                killed.kill()
            gevent.joinall([gevent.spawn(work) for _ in range(20)], raise_error=True)
            assert len(tokens) == 20 and tokens == sorted(tokens)
            ticket, lost = client.acquire("k", **TERMS), gevent.event.AsyncResult()
            ticket.on_lost(lost.set)
            gevent.spawn(client.release, "k", ticket.token)
            assert ticket.wait_lost() is lost.get(timeout=PATIENCE) is Loss.NOT_HELD
        """
        address = self.serve_tls()
        tls = {"TICKETING_TLS_CA": str(self.files / "ca.pem"), "TICKETING_TLS_NAME": "locks.test"}
        for before, after in ((PATCH, ""), (f"import ticketing_client\n{PATCH}", ""), ("", PATCH)):
            with self.subTest(before=before):
                self.run_program(address, after + program, before, **tls)
