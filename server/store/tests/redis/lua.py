"""Scripts whose replies are compared. Each gets one key, and the arguments `first` and `2`."""

RESULTS = r"""
nil
true
false
3.99
-3.99
2^53
'text\0\255'
{1, 'two', {3, {}}, true, false, nil, 7}
{1.5, name = 'left out'}
{ok = 'FINE'}
{err = 'MINE it failed'}
{1, {err = 'MINE inside'}, {ok = 'FINE'}}
{double = 1.5}
{map = {a = 1}}
{set = {a = true}}
{verbatim_string = {format = 'txt', string = 'text'}}
redis.status_reply('FINE')
redis.error_reply('MINE it failed')
redis.error_reply('failed')
{KEYS, ARGV, #KEYS, type(ARGV[2])}
{_VERSION, tostring(10 / 2), 10 / 4 .. '', tostring(1e15)}
redis.sha1hex('')
redis.log(redis.LOG_DEBUG, 'text')
redis.replicate_commands()
type(redis.call('GET', KEYS[1]))
redis.call('SET', KEYS[1], 1).ok
#redis.call('TIME')
redis.call('PING')
redis.call('PUBLISH', 'unheard', 'text')
{redis.call('SET', KEYS[1], 100000000), redis.call('INCRBY', KEYS[1], 1e10)}
{redis.call('SET', KEYS[1], 0.5), redis.call('GET', KEYS[1])}
{redis.call('SADD', KEYS[1], 'a'), redis.pcall('GET', KEYS[1]).err}
{redis.call('HSET', KEYS[1], 'a', 1), redis.call('HMGET', KEYS[1], 'a', 'b', 'a')}
{redis.call('SET', KEYS[1], 1, 'PX', 5000), redis.call('DEL', KEYS[1]), redis.call('TTL', KEYS[1])}
{redis.call('SET', KEYS[1], 'x'), pcall(redis.call, 'INCR', KEYS[1])}
redis.call()
redis.call('NOTHING')
redis.call('GET')
redis.call('MULTI')
redis.call('SUBSCRIBE', 'news')
redis.call('EVAL', 'return 1', 0)
error('mine')
error({err = 'MINE it failed'})
missing
1 +
cjson.encode({1, 'a/"\n', true, cjson.null, {}, {a = 0.1}, 1e14, 2^53})
cjson.decode('[1, 2.5, "\\u00e9\\ud83d\\ude00", true, [], "x"]')
'id' .. cjson.decode('{"id": 101}').id
cjson.decode('{"a": null}').a == cjson.null
(pcall(cjson.decode, '{'))
cmsgpack.pack(1, -1, 300, -70000, 2^40, 0.5, 0.1, 'text', true, {1, 2}, {a = 1}, {})
{cmsgpack.unpack(cmsgpack.pack({1, {'\255\0'}}, 'second'))}
struct.pack('>I2<i4bsc2d', 258, -2, 65, 'text', 'ab', 1.5)
{struct.unpack('>HlB', struct.pack('>HlB', 1, -2, 3))}
struct.size('!4bi')
{bit.band(12, 10), bit.bor(1, 2, 4), bit.bxor(5, 1), bit.bnot(0), bit.lshift(1, 31), bit.tohex(255)}
{string.format('%5.2f %d %q', 1.5, 7, 'a'), string.find('session', 's+i'), math.floor(-0.5)}
{table.concat({unpack(ARGV)}, ','), select('#', unpack(KEYS)), table.getn(ARGV)}
"""

# Its arguments are commands, each after the number of its words. Returns their replies.
RUN_COMMANDS = b"""
local replies = {}
local index = 1
while index <= #ARGV do
  local last = index + ARGV[index]
  local reply = redis.pcall(unpack(ARGV, index + 1, last))
  -- What Redis makes of a number beyond 64 bits depends on the processor.
  replies[#replies + 1] = reply == 2 ^ 63 and "2^63" or reply
  index = last + 1
end
return replies
"""

SCRIPTS = [f"return {result}" for result in RESULTS.strip().splitlines()]
SCRIPTS += [
    "",
    "global = 1",
    "redis.call = nil",
    "redis.setresp(3) return {true, false, redis.call('GET', KEYS[1]) == nil}",
    # The write stays although the script fails. The DEL after each script shows that.
    "redis.call('SET', KEYS[1], 'x') return redis.call('INCR', KEYS[1])",
    "#!lua\nreturn ARGV[1]",
    "#!lua flags=no-writes\nreturn redis.call('SET', KEYS[1], 1)",
]
