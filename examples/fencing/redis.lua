-- Sets KEYS[1] to ARGV[2], unless KEYS[2] has a greater token than ARGV[1]. Numbers of Lua are exact up to 2^53, and so
-- are tokens.
local seen = tonumber(redis.call('GET', KEYS[2]) or '0')
if seen > tonumber(ARGV[1]) then
    return redis.error_reply('STALE a newer holder was here')
end
redis.call('SET', KEYS[2], ARGV[1])
return redis.call('SET', KEYS[1], ARGV[2])
