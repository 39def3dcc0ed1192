-- The highest token seen for each lock.
CREATE TABLE lock_fence (key text PRIMARY KEY, token bigint NOT NULL CHECK (token > 0));

-- Call this first in every fenced transaction. The row stays locked until commit, so a newer holder waits for it.
-- A stale token aborts the whole transaction.
CREATE FUNCTION claim_fence(lock text, holder bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO lock_fence VALUES (lock, holder)
        ON CONFLICT (key) DO UPDATE SET token = excluded.token WHERE lock_fence.token <= excluded.token;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'token % for lock % is stale: a newer holder has written', holder, lock
            USING ERRCODE = 'FENCE';
    END IF;
END
$$;
