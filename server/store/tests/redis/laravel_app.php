<?php
// The application of visitors.py, with Laravel's sessions, cache, locks, throttles and funnel.
declare(strict_types=1);
ini_set('display_errors', '1');
error_reporting(E_ALL & ~E_DEPRECATED);
require 'Illuminate/autoload.php';

use Illuminate\Cache\CacheServiceProvider;
use Illuminate\Config\Repository;
use Illuminate\Foundation\Application;
use Illuminate\Http\Exceptions\ThrottleRequestsException;
use Illuminate\Http\Request;
use Illuminate\Redis\RedisServiceProvider;
use Illuminate\Routing\Middleware\ThrottleRequests;
use Illuminate\Routing\Middleware\ThrottleRequestsWithRedis;
use Illuminate\Session\Middleware\StartSession;
use Illuminate\Session\SessionServiceProvider;
use Illuminate\Support\Facades\Cache;
use Illuminate\Support\Facades\Facade;
use Illuminate\Support\Facades\RateLimiter;
use Illuminate\Support\Facades\Redis;
use Illuminate\Support\Facades\Route;

// Longer than a visitor waits, so that a lock that is not freed fails the run.
const LOCK_S = 120;
const FUNNEL_SLOTS = 3;

function expect(mixed $got, mixed $expected, string $what): void
{
    if ($got !== $expected) {
        throw new RuntimeException("$what: got " . json_encode($got));
    }
}

// Enters the funnel again and again until it is full, and then frees all slots.
function countFreeSlots(): int
{
    return Redis::funnel(getenv('HASH_TAG') . 'exports')
        ->limit(FUNNEL_SLOTS)
        ->releaseAfter(LOCK_S)
        ->block(0)
        ->then(fn () => 1 + countFreeSlots(), fn () => 0);
}

function check(): string
{
    $pages = ['a' => 'first', 'b' => 'second', 'c' => 'third'];
    expect(Cache::putMany($pages, 600), true, 'putMany');
    expect(Cache::many(array_keys($pages)), $pages, 'many');
    expect([Cache::add('a', 'again', 600), Cache::add('visits', 0, 600)], [false, true], 'add');
    expect(Cache::increment('visits', 2), 2, 'increment');
    Cache::tags('people')->put('alice', 'here', 600);
    expect(Cache::tags('people')->get('alice'), 'here', 'a tagged value');
    Cache::tags('people')->flush();
    expect(Cache::tags('people')->get('alice'), null, 'after the flush of a tag');

    [$owner, $other] = [Cache::lock('report', LOCK_S), Cache::lock('report', LOCK_S)];
    expect([$owner->get(), $other->get()], [true, false], 'taking a lock');
    expect([$other->release(), $owner->release()], [false, true], 'freeing a lock');
    expect(countFreeSlots(), FUNNEL_SLOTS, 'free slots of the funnel');

    expect(Cache::flush(), true, 'flush');
    expect(array_filter(Cache::many([...array_keys($pages), 'visits'])), [], 'after the flush');
    return 'ok';
}

function handle(Request $request, string $action, string $user = ''): string
{
    $session = $request->session();
    if ($action === 'login') {
        $session->regenerate(true);
        $session->put(['user' => $user, 'count' => 0]);
    } elseif ($action === 'add') {
        $session->increment('count');
    } elseif ($action === 'logout') {
        $session->invalidate();
    }
    return $session->has('user') ? "{$session->get('user')} {$session->get('count')}" : 'anonymous';
}

$url = getenv('REDIS_URL');
$app = new Application(__DIR__);
$app->instance('request', $request = Request::capture());
$app->instance('config', new Repository([
    'database' => ['redis' => [
        'client' => 'phpredis',
        'default' => ['url' => $url, 'database' => 0],
        'cache' => ['url' => $url, 'database' => 1],
    ]],
    'cache' => ['default' => 'redis', 'prefix' => 'laravel', 'stores' => [
        'redis' => ['driver' => 'redis', 'connection' => 'cache', 'lock_connection' => 'default'],
    ]],
    'session' => [
        'driver' => 'redis', 'connection' => 'default', 'lifetime' => 120, 'cookie' => 'session',
        'expire_on_close' => false, 'lottery' => [0, 1], 'path' => '/', 'domain' => null,
    ],
]));
Facade::setFacadeApplication($app);
$app->register(RedisServiceProvider::class);
$app->register(CacheServiceProvider::class);
$app->register(SessionServiceProvider::class);
$app->boot();

RateLimiter::for('login', fn (Request $request) => new Illuminate\Cache\RateLimiting\Limit(
    $request->path(),
    maxAttempts: 5,
    decayMinutes: 10,
));
Route::get('check', fn () => check());
Route::get('throttle/{user}', fn () => 'wrong password')
    ->middleware(ThrottleRequests::class . ':login');
Route::get('redis-throttle/{user}', fn () => 'wrong password')
    ->middleware(ThrottleRequestsWithRedis::class . ':login');
Route::get('{action}/{user?}', handle(...))->middleware(StartSession::class)->block(LOCK_S, LOCK_S);

try {
    $app['router']->dispatch($request)->send();
} catch (ThrottleRequestsException $refusal) {
    http_response_code($refusal->getStatusCode());
}
