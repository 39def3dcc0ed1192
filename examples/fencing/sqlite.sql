-- The highest token seen for each lock.
CREATE TABLE lock_fence (key TEXT PRIMARY KEY, token INTEGER NOT NULL);

-- A lower token rolls back the whole transaction.
CREATE TRIGGER lock_fence_rises BEFORE UPDATE ON lock_fence WHEN new.token < old.token
BEGIN
    SELECT raise(ROLLBACK, 'the token is stale: a newer holder has written');
END;
