//! An empty restic repository that opens quickly.
//!
//! Each task derives the key with scrypt, at a low priority. At the usual cost, that takes minutes per test on a busy
//! host. The tests of `skein-volumes` create real repositories.

use std::{fs, path::Path};

use base64::{Engine as _, prelude::BASE64_STANDARD};

pub const PASSWORD: &str = "secret";
/// The master key, encrypted with the password.
const KEY: &str = "9EvYKTRZmy2S38obBKupvXtVoWydUjMxIumdHPUahpLBoOHM58065o23aTDhoXOiuD9/HFCopSBU+cgB\
    tX6XYms6MlrGUbo/6Z2mLBrMRx+UCZArEnGJuwCfuh7s8alySGWGdiQJKi1JkUGLRoF+ucjmBLtRst3d\
    HFB4m/r66MvOASQNS7Kkq2ZJCGoFFzmzyzf6+0Jc1GxLgQcbPAh1O5JX1VtAmw==";
const KEY_FILE_SHA256: &str = "e25ea4c1d2a3dbde985047d4487c0fc8b552a830997871cd31507964812b07cd";
/// The defaults of format version 2, encrypted with the master key.
const CONFIG: &str = "njUbWS6xER8fHI2gbqBik7zLhQ9i59VhbxUu4h+48RPotySZgjzCbegj8QbTd7NbscEOrvGywzrLou4F\
    xYn8zJewWBdMvDuNaiprTxEsaMNW/2vJmbZ0Hxfh7ZC1NXfvu4uItGYjLFe92ng5hwl9g4sm1NoMt8zo\
    dRvswSZGIKr2XNhQuzmI5z8jS1wbmxnjhQBd0GS5Otdakzw=";

pub fn create(root: &Path) {
    for directory in ["data", "index", "keys", "snapshots"] {
        fs::create_dir_all(root.join(directory)).unwrap();
    }
    let key =
        format!(r#"{{"kdf":"scrypt","N":16,"r":8,"p":1,"salt":"AAECAwQFBgcICQoLDA0ODw==","data":"{KEY}"}}"#);
    fs::write(root.join("keys").join(KEY_FILE_SHA256), key).unwrap();
    fs::write(root.join("config"), BASE64_STANDARD.decode(CONFIG).unwrap()).unwrap();
}
