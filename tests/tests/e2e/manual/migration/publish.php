<?php
// Publishes a post and an upload with the name in the first argument. The name "install" sets WordPress up instead.
$_SERVER['HTTP_HOST'] = 'localhost:8080';
define('WP_INSTALLING', $argv[1] === 'install');
function wp_new_blog_notification() {}
require '/usr/share/wordpress/wp-load.php';
if (WP_INSTALLING) {
    require ABSPATH . 'wp-admin/includes/upgrade.php';
    wp_install('Blog', 'admin', 'admin@example.com', false);
    update_option('uploads_use_yearmonth_folders', 0);
    update_option('permalink_structure', '');
} else {
    wp_upload_bits("$argv[1].txt", null, "upload-$argv[1]");
    wp_insert_post(['post_title' => "post-$argv[1]", 'post_status' => 'publish']);
}
