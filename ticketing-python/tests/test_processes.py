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
        self.assertIn("2 lock(s) held", self.run_program(address, program))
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

    def test_unused_client_in_a_uwsgi_master_survives_a_fork_without_hooks_or_the_gil(self) -> None:
        prelude = """if True:
            import os, sys, types
            uwsgi = sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=lambda: 0, opt={}, workers=list)
            uwsgi.masterpid = lambda pid=os.getpid(): pid
        """
        program = """
            import ctypes, signal
            for _ in range(10):
                client.close()
                until(lambda: len(os.listdir("/proc/self/task")) <= (2 if sys.version_info[:2] == (3, 12) else 1))
                client = Client.from_env()
                if ctypes.CDLL(None).fork() == 0:
                    signal.alarm(PATIENCE)
                    client.acquire("k", **TERMS).release()
                    os._exit(0)
                assert os.wait()[1] == 0
                assert not any(link.session for link in client._engine.broker.links)
        """
        self.run_program(self.serve(), program, prelude)

    def test_fork_without_hooks_while_the_resolver_runs(self) -> None:
        program = """
            import ctypes, threading
            from ticketing_client import _runtime
            ticket, resolving = client.acquire("parent", **TERMS), threading.Semaphore(0)
            inherited = list(client._engine.driver._sockets.values())
            with mock.patch("socket.getaddrinfo", lambda *_, **__: (resolving.release(), time.sleep(LEASE))):
                stuck = Client.from_env()
                resolving.acquire(), resolving.acquire()
            client._engine.driver.settle()
            if ctypes.PyDLL(None).fork() == 0:
                assert _runtime._guards and not ticket.remaining()
                stuck.acquire("child", **TERMS).release()
                until(lambda: not _runtime._guards)
                assert all(connection.fileno() == -1 for connection in inherited)
                os._exit(0)
            assert os.wait()[1] == 0
            assert ticket.release() is Released.RELEASED
        """
        self.run_program(self.serve(), program)

    def test_client_threads_import_nothing(self) -> None:
        prelude = """if True:
            import _thread, sys
            main, imported = _thread.get_ident(), []

            @sys.addaudithook
            def record(event, arguments):
                if event == "import" and _thread.get_ident() != main:
                    imported.append(arguments[0])
        """
        program = "warm_up(client)\nassert not imported, imported"
        self.run_program(self.serve(), program, prelude)

    def test_write_to_a_closed_socket_raises_no_sigpipe(self) -> None:
        program = """
            import signal
            from ticketing_client._direct import Connection
            signal.signal(signal.SIGPIPE, signal.SIG_DFL)
            driver = warm_up(client)._engine.driver
            with mock.patch.object(Connection, "is_alive", return_value=True):
                for connection in (client._engine.direct._idle[0].stream, *list(driver._sockets.values())):
                    connection.shutdown(socket.SHUT_WR)
                client.acquire("k", **TERMS).release()
            client.close()
            driver._waker, peer = socket.socketpair()  # as when the thread stops just before a caller wakes it
            peer.close()
            with driver._waker:
                driver.wake()
        """
        self.run_program(self.serve(), program)
        self.run_program(
            self.serve_tls(), program, TICKETING_TLS_CA=str(self.files / "ca.pem"), TICKETING_TLS_NAME="locks.test"
        )

    def test_client_threads_leave_signals_to_sigwait(self) -> None:
        program = """
            import signal
            warm_up(client)
            assert not signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            os.kill(os.getpid(), signal.SIGTERM)
            client.acquire("k", **TERMS).release()
            assert signal.sigwait([signal.SIGTERM]) == signal.SIGTERM
        """
        self.run_program(self.serve(), program)

    def test_client_reconnects_after_the_main_thread_returns(self) -> None:
        program = """
            import atexit, queue, threading
            ticket, losses = client.acquire("k", **TERMS), queue.SimpleQueue()
            ticket.on_lost(losses.put)

            def work():
                for connection in list(client._engine.driver._sockets.values()):
                    connection.shutdown(socket.SHUT_RDWR)
                client.acquire("other", **TERMS).release()
                print("reconnected", file=sys.stderr)

            def lose():
                client.release("k", ticket.token)
                print(losses.get(timeout=PATIENCE), file=sys.stderr)

            threading.Thread(target=lambda: (threading.main_thread().join(), work())).start()
            atexit.register(lambda: (work(), lose()))
        """
        self.assertRegex(self.run_program(self.serve(), program), r"(?s)reconnected.*reconnected.*NOT_HELD")
