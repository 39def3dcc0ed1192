// Every documented way to hold a lock. `hold` runs `work` under `key`, and `outcome` is how it ends after a close.

async function releaseAfter(work, pending) {
  const ticket = await pending;
  try {
    await work(ticket);
  } finally {
    await ticket.release();
  }
  return ticket.release();
}

/** Does what `await using` does, which Node 20 cannot parse. */
async function disposeAfter(work, pending) {
  const ticket = await pending;
  try {
    await work(ticket);
  } finally {
    await ticket[Symbol.asyncDispose]();
  }
}

const bare = (extra) => ({
  outcome: "released",
  hold: (client, key, options, work) => releaseAfter(work, client.acquire(key, { ...options, ...extra })),
});

const scoped = (extra) => ({
  outcome: "closed",
  hold: (client, key, options, work) => client.withLock(key, { ...options, ...extra }, work),
});

/** The name of each form is also its key. */
export const FORMS = {
  acquire: bare({}),
  acquireSemaphore: bare({ limit: 5 }),
  acquireShared: bare({ shared: true }),
  acquireSet: { ...bare({}), otherKey: "other" },
  tryAcquire: {
    outcome: "released",
    hold: (client, key, options, work) => releaseAfter(work, client.tryAcquire(key, options)),
  },
  awaitUsing: {
    outcome: "closed",
    hold: (client, key, options, work) => disposeAfter(work, client.acquire(key, options)),
  },
  withLock: scoped({}),
  withLockSemaphore: scoped({ limit: 5 }),
  withLockShared: scoped({ shared: true }),
  withLockSet: { ...scoped({}), otherKey: "other" },
  returnedPromise: {
    outcome: "closed",
    hold: (client, key, options, work) => client.withLock(key, options, (ticket) => [work(ticket)]),
  },
  once: {
    outcome: "unrecorded",
    hold: (client, key, options, work) => client.once(key, 1, options, work),
  },
  atMostOnce: {
    outcome: "closed",
    hold: (client, key, options, work) => client.once(key, 1, { ...options, atMostOnce: true }, work),
  },
  oncePer: {
    outcome: "unrecorded",
    hold: (client, key, options, work) => client.oncePer(key, 60_000, options, work),
  },
  campaign: {
    outcome: "closed",
    hold: (client, key, options, work) => client.campaign(key, options, (_, ticket) => work(ticket)),
  },
};

export const keysOf = (name) => (FORMS[name].otherKey ? [name, FORMS[name].otherKey] : [name]);
