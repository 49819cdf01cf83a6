-- Reads a record's header for a listing. protocol/inspect.rs derives its status.
--
-- KEYS[1]  the record
--
-- Replies:
--   {'found', {header, ttl}}  the start of the value, and its remaining TTL in ms or -1
--   'absent'                  there is no record

-- include record.lua

local key = KEYS[1]

-- A payload can be large. The range includes one byte more than an unfinished record has, which reveals one that is
-- corrupt because it is too long.
local header = redis.call('GETRANGE', key, 0, UNFINISHED_LENGTH)
if header == '' and redis.call('EXISTS', key) == 0 then
  return 'absent' -- GETRANGE returns '' for an empty value too
end
return {'found', {header, redis.call('PTTL', key)}}
