<?php
// Answers `ok` if Symfony's Lock and its cache with tags do what they should.
declare(strict_types=1);
ini_set('display_errors', '1');
error_reporting(E_ALL & ~E_DEPRECATED);
require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/Lock/autoload.php';

use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\Store\RedisStore;

function expect(bool $holds, string $what): void
{
    if (!$holds) {
        throw new LogicException("not so: $what");
    }
}

$redis = RedisAdapter::createConnection(getenv('REDIS_URL') . '/5');

$locks = new LockFactory(new RedisStore($redis));
[$first, $second, $third] = array_map(fn () => $locks->createLock('invoice', 120), [1, 2, 3]);
expect($first->acquire(), 'a free lock is taken');
expect(!$second->acquire() && !$second->acquireRead(), 'a writer keeps all others out');
$first->refresh();
expect($first->isAcquired(), 'a refreshed lock is held');
$first->release();
expect($second->acquireRead() && $third->acquireRead(), 'readers share a lock');
expect(!$first->acquire(), 'readers keep a writer out');
$second->release();
$third->release();

// The cache swallows errors, so only its content tells.
$cache = new RedisTagAwareAdapter($redis, 'shop');
foreach (['shoe' => ['sale', 'red'], 'hat' => ['sale'], 'bag' => ['red']] as $name => $tags) {
    expect($cache->save($cache->getItem($name)->set($name)->tag($tags)), 'an item is saved');
}
$cache->invalidateTags(['sale']);
expect(!$cache->hasItem('shoe') && !$cache->hasItem('hat'), 'items go with their tag');
expect($cache->getItem('bag')->get() === 'bag', 'other items stay');
expect($cache->deleteItem('bag') && $cache->clear(), 'the cache is emptied');
echo 'ok';
