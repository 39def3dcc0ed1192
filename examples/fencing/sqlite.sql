-- The highest token seen for each lock.
CREATE TABLE lock_fence (key TEXT PRIMARY KEY, token INTEGER NOT NULL);

-- SQLite stores any value in any column, and sorts text above all numbers. A token must be a positive integer, or its text.
CREATE TRIGGER lock_fence_is_valid BEFORE INSERT ON lock_fence
  WHEN new.token IS NOT CAST(new.token AS INTEGER) OR CAST(new.token AS INTEGER) < 1
BEGIN
    SELECT raise(ROLLBACK, 'the token is not a positive integer');
END;

-- A lower token rolls back the whole transaction.
CREATE TRIGGER lock_fence_rises BEFORE UPDATE ON lock_fence WHEN new.token < old.token
BEGIN
    SELECT raise(ROLLBACK, 'the token is stale: a newer holder has written');
END;

-- For a read-write lock: the highest token of a writer, and the highest of any holder.
CREATE TABLE rw_fence (key TEXT PRIMARY KEY, writer INTEGER NOT NULL DEFAULT 0, highest INTEGER NOT NULL DEFAULT 0);
CREATE VIEW rw_claim (key, token, is_writer) AS SELECT NULL, NULL, NULL WHERE 0;

-- A reader must not be older than a writer, and a writer must not be older than any holder. A view does not
-- convert text to a number, so each use of the token needs a cast.
CREATE TRIGGER rw_claim_checks INSTEAD OF INSERT ON rw_claim
BEGIN
    SELECT raise(ROLLBACK, 'the token is not a positive integer')
     WHERE new.token IS NOT CAST(new.token AS INTEGER) OR CAST(new.token AS INTEGER) < 1;
    SELECT raise(ROLLBACK, 'is_writer is not a boolean')
     WHERE new.is_writer IS NULL OR new.is_writer NOT IN (0, 1);
    INSERT OR IGNORE INTO rw_fence (key) VALUES (new.key);
    SELECT raise(ROLLBACK, 'the token is stale: a newer holder has been here')
      FROM rw_fence WHERE key = new.key AND CAST(new.token AS INTEGER) < iif(new.is_writer, highest, writer);
    UPDATE rw_fence
       SET highest = max(highest, CAST(new.token AS INTEGER)),
           writer = iif(new.is_writer, CAST(new.token AS INTEGER), writer)
     WHERE key = new.key;
END;
