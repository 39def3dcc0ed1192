-- The greatest token that has been seen for each lock.
CREATE TABLE lock_fence (key text PRIMARY KEY, token bigint NOT NULL);

-- The first statement of each transaction under a lock. Its row stays locked until the commit: a newer holder waits for
-- that, and an older one that comes late is refused, with all of its transaction.
CREATE FUNCTION claim_fence(lock text, holder bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO lock_fence VALUES (lock, holder)
        ON CONFLICT (key) DO UPDATE SET token = excluded.token WHERE lock_fence.token <= excluded.token;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'token % of the lock % is stale: a newer holder was here', holder, lock
            USING ERRCODE = 'FENCE';
    END IF;
END
$$;
