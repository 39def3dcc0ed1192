-- The greatest token that has been seen for each lock.
CREATE TABLE lock_fence (key TEXT PRIMARY KEY, token INTEGER NOT NULL);

-- Refuses a smaller one, with all of its transaction.
CREATE TRIGGER lock_fence_rises BEFORE UPDATE ON lock_fence WHEN new.token < old.token
BEGIN
    SELECT raise(ROLLBACK, 'the token is stale: a newer holder was here');
END;
