-- The requests of a load, for wrk.
--
--   wrk ... -s load.lua URL -- KIND VALUE_BYTES KEYS SKEW SEED
--
-- Keys and values are those of load.py.  Every thread has its own seed.  The request
-- for each key is built once and cached, up to MAX_KEPT_BYTES in all.

local MAX_KEPT_BYTES = 64 * 1024 * 1024
local TEXT_STEPS = 16384
local ZIPF_EXPONENT = 0.99
local LETTERS = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"

local threads = 0

function setup(thread)
   thread:set("thread_number", threads)
   threads = threads + 1
end

-- Returns a function from a key's number to its value.
local function values(size)
   local parts = {}
   for place = 1, size + 3 * TEXT_STEPS do
      local one = math.random(#LETTERS)
      parts[place] = LETTERS:sub(one, one)
   end
   local text = table.concat(parts)
   return function(key)
      local place = 3 * (key * 7919 % TEXT_STEPS)
      return text:sub(place + 1, place + size)
   end
end

local function uniform(keys)
   return function()
      return math.random(keys) - 1
   end
end

local function zipfian(keys)
   local sums, sum = {}, 0
   for rank = 1, keys do
      sum = sum + 1 / rank ^ ZIPF_EXPONENT
      sums[rank] = sum
   end
   return function()
      local drawn = math.random() * sum
      local low, high = 1, keys
      while low < high do
         local middle = math.floor((low + high) / 2)
         if sums[middle] < drawn then
            low = middle + 1
         else
            high = middle
         end
      end
      return low - 1
   end
end

local function name_of(key)
   return string.format("k%08d", key)
end

-- For each kind of load, a function that builds the request for a key.
local function builders(host, size)
   local value = values(size)
   local put = " HTTP/1.1\r\nHost: " .. host .. "\r\nContent-Length: " .. size .. "\r\n\r\n"
   local get = " HTTP/1.1\r\nHost: " .. host .. "\r\n\r\n"
   return {
      put = function(key)
         return "PUT /" .. name_of(key) .. put .. value(key)
      end,
      get = function(key)
         return "GET /" .. name_of(key) .. get
      end,
   }
end

local function kept(make)
   local requests, bytes = {}, 0
   return function(key)
      local request = requests[key]
      if not request then
         request = make(key)
         if bytes + #request <= MAX_KEPT_BYTES then
            requests[key] = request
            bytes = bytes + #request
         end
      end
      return request
   end
end

local draw, build

function init(args)
   local kind, size, keys = args[1], tonumber(args[2]), tonumber(args[3])
   math.randomseed(tonumber(args[5]) * 1000 + thread_number)
   draw = (args[4] == "zipfian" and zipfian or uniform)(keys)
   build = kept(builders(wrk.headers["Host"], size)[kind])
end

function request()
   return build(draw())
end

function done(summary, latency)
   local errors = summary.errors
   io.write(string.format(
      'FIGURES {"requests": %d, "microseconds": %d,'
         .. ' "latency": {"p50": %d, "p90": %d, "p99": %d, "max": %d},'
         .. ' "errors": {"connect": %d, "read": %d, "write": %d,'
         .. ' "timeout": %d, "status": %d}}\n',
      summary.requests, summary.duration,
      latency:percentile(50), latency:percentile(90), latency:percentile(99), latency.max,
      errors.connect, errors.read, errors.write, errors.timeout, errors.status))
end
