-- The highest token seen for each lock.
CREATE TABLE lock_fence (key TEXT PRIMARY KEY, token INTEGER NOT NULL);

-- A lower token rolls back the whole transaction.
CREATE TRIGGER lock_fence_rises BEFORE UPDATE ON lock_fence WHEN new.token < old.token
BEGIN
    SELECT raise(ROLLBACK, 'the token is stale: a newer holder has written');
END;

-- For a read-write lock: the highest token of a writer, and the highest of any holder.
CREATE TABLE rw_fence (key TEXT PRIMARY KEY, writer INTEGER NOT NULL DEFAULT 0, highest INTEGER NOT NULL DEFAULT 0);
CREATE VIEW rw_claim (key, token, is_writer) AS SELECT NULL, NULL, NULL WHERE 0;

-- A reader must not be older than a writer, and a writer must not be older than any holder.
CREATE TRIGGER rw_claim_checks INSTEAD OF INSERT ON rw_claim
BEGIN
    INSERT OR IGNORE INTO rw_fence (key) VALUES (new.key);
    SELECT raise(ROLLBACK, 'the token is stale: a newer holder has been here')
      FROM rw_fence WHERE key = new.key AND new.token < iif(new.is_writer, highest, writer);
    UPDATE rw_fence SET highest = max(highest, new.token), writer = iif(new.is_writer, new.token, writer)
     WHERE key = new.key;
END;
