// Package storage stores backup objects in a directory or an S3 bucket. A Repository compresses,
// checksums and optionally encrypts each object, and splits long streams into bounded objects.
//
// The package does not interpret keys or contents; package backup defines them.
package storage

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"strings"
)

// Errors of a Store.
var (
	// ErrNotFound means that the object does not exist.
	ErrNotFound = errors.New("the object does not exist")
	// ErrExists means that an object that must be new already exists.
	ErrExists = errors.New("the object already exists")
)

// maxObjectBytes limits an object, both stored and decompressed.
const maxObjectBytes = 256 << 20

// Store is a set of objects with slash-separated keys. It is safe for concurrent use.
type Store interface {
	// Put stores an object atomically and durably. Unless replace is set, it returns ErrExists if
	// the store can tell that the key is taken.
	Put(ctx context.Context, key string, data []byte, replace bool) error
	Get(ctx context.Context, key string) ([]byte, error)
	// List returns the sorted names below a directory, relative to it. If recursive is false, they
	// are its objects and subdirectories. A missing directory is empty.
	List(ctx context.Context, dir string, recursive bool) ([]string, error)
	// Delete removes an object. A missing object is not an error.
	Delete(ctx context.Context, key string) error
}

// OpenStore returns the store at file:///DIRECTORY or s3://BUCKET/PREFIX. It performs no I/O.
func OpenStore(rawURL string) (Store, error) {
	u, err := url.Parse(rawURL)
	switch {
	case err != nil:
		return nil, fmt.Errorf("the backup URL is invalid: %w", errors.Unwrap(err))
	case u.User != nil:
		return nil, errors.New("the backup URL must not contain credentials; set AWS_ACCESS_KEY_ID and " +
			"AWS_SECRET_ACCESS_KEY instead")
	case u.Scheme == "file":
		// In file://backups/daily, "backups" is a host name and not a part of the path.
		absolute := u.Host == "" && filepath.IsAbs(u.Path)
		if absolute && u.RawQuery == "" {
			return directory(filepath.Clean(u.Path)), nil
		}
	case u.Scheme == "s3" && u.Host != "":
		return openBucket(u)
	}
	return nil, fmt.Errorf("backup URL %q must be file:///ABSOLUTE/DIRECTORY or s3://BUCKET/PREFIX", rawURL)
}

// checkKey rejects a key that could leave the storage. Keys can contain names from stored objects.
func checkKey(key string) error {
	for part := range strings.SplitSeq(key, "/") {
		if part == "" || part[0] == '.' || strings.ContainsAny(part, "\\\x00") {
			return fmt.Errorf("%q is not a valid key", key)
		}
	}
	return nil
}
