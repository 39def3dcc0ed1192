-- Sets KEYS[1] to ARGV[2] unless KEYS[2] holds a higher token than ARGV[1]. Tokens are below 2^53, so Lua compares them
-- exactly.
if not string.match(ARGV[1], '^[1-9]%d*$') or tonumber(ARGV[1]) >= 2^53 then
    return redis.error_reply('ERR the token is not a positive integer below 2^53')
end
local seen = tonumber(redis.call('GET', KEYS[2]) or '0')
if seen > tonumber(ARGV[1]) then
    return redis.error_reply('STALE a newer holder has written')
end
redis.call('SET', KEYS[2], ARGV[1])
return redis.call('SET', KEYS[1], ARGV[2])
