<?php
// The application of visitors.py, with PHP's own sessions. Each warning spoils the response.
declare(strict_types=1);
ini_set('display_errors', '1');
error_reporting(E_ALL);

session_start();
[, $action, $user] = explode('/', $_SERVER['REQUEST_URI'] . '/');
if ($action === 'login') {
    session_regenerate_id(true);
    $_SESSION = ['user' => $user, 'count' => 0];
} elseif ($action === 'add') {
    $_SESSION['count'] += 1;
} elseif ($action === 'logout') {
    session_destroy();
    $_SESSION = [];
}
session_write_close();
echo isset($_SESSION['user']) ? "{$_SESSION['user']} {$_SESSION['count']}" : 'anonymous';
