package storage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage/backupkey"
)

const (
	// MarkerKey names the object that shows a location's format and whether the key is right.
	MarkerKey  = "repository"
	markerText = "Pelorus backup storage, format 1\n"
	// requestTimeout bounds reading or writing one object.
	requestTimeout = 2 * time.Minute
	// outageTimeout is how long Retry waits for the storage to return.
	outageTimeout = 15 * time.Second
	// Parallelism is the number of concurrent requests for small objects.
	Parallelism = 16
)

// Config locates a repository.
type Config struct {
	// URL is described at OpenStore. An empty URL disables backups.
	URL string
	// KeyFile, if set, is the age identity file that encrypts all objects.
	KeyFile string
	// Shard, if set, is the KEYSPACE/SHARD of an agent. It then uses only the keys of that shard,
	// and LentKeys, which is a result of KeysOfShards.
	Shard    string
	LentKeys []byte
}

// Validate checks the URL and the key file, but does not contact the storage.
func (c Config) Validate() error {
	if c.URL != "" {
		if _, err := OpenStore(c.URL); err != nil {
			return err
		}
	}
	_, err := newCodec(c)
	return err
}

// Repository is a Store whose objects are sealed. It is safe for concurrent use. Its errors have
// the code BackupUnavailable, BackupDamaged or BackupKey.
type Repository struct {
	url   string
	store Store
	codec *codec
}

// Open returns the repository at cfg.URL without contacting it.
func Open(cfg Config) (*Repository, error) {
	store, err := OpenStore(cfg.URL)
	if err != nil {
		return nil, err
	}
	return New(store, cfg)
}

// New is like Open for a given store.
func New(store Store, cfg Config) (*Repository, error) {
	c, err := newCodec(cfg)
	if err != nil {
		return nil, err
	}
	return &Repository{url: cfg.URL, store: store, codec: c}, nil
}

// URL returns the repository's location.
func (r *Repository) URL() string { return r.url }

// Encrypted reports whether the repository has a key.
func (r *Repository) Encrypted() bool { return r.codec.keys != nil }

// KeysOfShards is backupkey.ForShards for the repository's key. It returns nil without encryption.
func (r *Repository) KeysOfShards(shards ...string) ([]byte, error) {
	if !r.Encrypted() {
		return nil, nil
	}
	return r.codec.keys.ForShards(shards...)
}

// Init creates the repository if the location has none, and then calls Check.
func (r *Repository) Init(ctx context.Context) error {
	if _, err := r.store.Get(ctx, MarkerKey); errors.Is(err, ErrNotFound) {
		if _, err := r.put(ctx, MarkerKey, []byte(markerText), false, new(buffers)); err != nil {
			return err
		}
	}
	return r.Check(ctx)
}

// Check verifies that the location holds a repository of this format, and that the key fits.
func (r *Repository) Check(ctx context.Context) error {
	text, err := r.get(ctx, MarkerKey, nil)
	switch {
	case errors.Is(err, ErrNotFound):
		return r.unavailable(errors.New("the location contains no Pelorus backups; check the URL and the mount"))
	case err == nil && string(text) != markerText:
		return errcode.New(errcode.BackupDamaged, MarkerKey, "a newer release wrote the storage; use that release")
	}
	return err
}

func (r *Repository) unavailable(err error) error {
	return errcode.Wrap(errcode.BackupUnavailable, err, r.url)
}

// put returns the stored size. Callers never reuse a key for different contents, so an existing
// object is the result of an earlier attempt.
func (r *Repository) put(ctx context.Context, key string, data []byte, replace bool, buf *buffers) (int, error) {
	size, err := r.tryPut(ctx, key, data, replace, buf)
	if errors.Is(err, ErrExists) {
		return size, nil
	}
	return size, err
}

// tryPut is like put, but returns ErrExists.
func (r *Repository) tryPut(ctx context.Context, key string, data []byte, replace bool, buf *buffers) (int, error) {
	if err := checkKey(key); err != nil {
		return 0, err
	}
	if len(data) > maxObjectBytes/2 {
		return 0, fmt.Errorf("store %s: %d bytes exceed the limit of an object", key, len(data))
	}
	sealed, err := r.codec.seal(key, data, buf)
	if err != nil {
		return 0, fmt.Errorf("encrypt %s: %w", key, err)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	err = r.store.Put(ctx, key, sealed, replace)
	if err != nil && !errors.Is(err, ErrExists) {
		return 0, r.unavailable(err)
	}
	return len(sealed), err
}

func (r *Repository) get(ctx context.Context, key string, dst []byte) ([]byte, error) {
	if err := checkKey(key); err != nil {
		return nil, errcode.Wrap(errcode.BackupDamaged, err, key)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	stored, err := r.store.Get(ctx, key)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return nil, r.unavailable(err)
	}
	if err == nil {
		dst, err = r.codec.open(key, stored, dst)
	}
	// The marker decides whether the key is right. Any other unreadable object counts as damaged.
	_, isWrongKey := errors.AsType[keyError](err)
	if isWrongKey && key == MarkerKey || errors.Is(err, backupkey.ErrMissing) {
		return nil, errcode.Wrap(errcode.BackupKey, err, r.url)
	}
	if err != nil {
		return nil, errcode.Wrap(errcode.BackupDamaged, err, key)
	}
	return dst, nil
}

// Create stores a message under a new key. It keeps an object that already has the key.
func (r *Repository) Create(ctx context.Context, key string, m proto.Message) error {
	return r.putMessage(ctx, key, m, false)
}

// CreateExclusive is like Create, but returns ErrExists if the store can tell that the key is
// taken. The object may be the caller's own, because a request can be repeated after it has
// succeeded.
func (r *Repository) CreateExclusive(ctx context.Context, key string, m proto.Message) error {
	data, err := proto.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode %s: %w", key, err)
	}
	_, err = r.tryPut(ctx, key, data, false, new(buffers))
	return err
}

// Replace stores a message under a key that may exist.
func (r *Repository) Replace(ctx context.Context, key string, m proto.Message) error {
	return r.putMessage(ctx, key, m, true)
}

func (r *Repository) putMessage(ctx context.Context, key string, m proto.Message, replace bool) error {
	data, err := proto.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode %s: %w", key, err)
	}
	_, err = r.put(ctx, key, data, replace, new(buffers))
	return err
}

// Get reads an object into m. The error for a missing object wraps ErrNotFound.
func (r *Repository) Get(ctx context.Context, key string, m proto.Message) error {
	data, err := r.get(ctx, key, nil)
	if err != nil {
		return err
	}
	if err := proto.Unmarshal(data, m); err != nil {
		return errcode.Wrap(errcode.BackupDamaged, err, key)
	}
	return nil
}

// List is described at Store.
func (r *Repository) List(ctx context.Context, dir string, recursive bool) ([]string, error) {
	if err := checkKey(dir); err != nil && dir != "" {
		return nil, errcode.Wrap(errcode.BackupDamaged, err, dir)
	}
	names, err := r.store.List(ctx, dir, recursive)
	if err != nil {
		return nil, r.unavailable(err)
	}
	return names, nil
}

// Delete removes objects. Missing ones are not an error.
func (r *Repository) Delete(ctx context.Context, keys ...string) error {
	if err := fanout.UntilError(ctx, Parallelism, keys, func(ctx context.Context, _ int, key string) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		if err := errors.Join(checkKey(key), ctx.Err()); err != nil {
			return err
		}
		return r.store.Delete(ctx, key)
	}); err != nil {
		return r.unavailable(err)
	}
	return nil
}

// DeleteDir removes all objects below a directory.
func (r *Repository) DeleteDir(ctx context.Context, dir string) error {
	if err := checkKey(dir); err != nil {
		return err
	}
	if d, ok := r.store.(directory); ok {
		if err := d.deleteAll(dir); err != nil {
			return r.unavailable(err)
		}
		return nil
	}
	names, err := r.List(ctx, dir, true)
	if err != nil {
		return err
	}
	for i := range names {
		names[i] = dir + "/" + names[i]
	}
	return r.Delete(ctx, names...)
}

// IsUnavailable reports whether err is a failure of the storage itself, which a retry may resolve.
func IsUnavailable(err error) bool {
	e, ok := errcode.Of(err)
	return ok && e.Code() == errcode.BackupUnavailable
}

// Retry repeats a request during a brief outage of the storage, and returns its last error.
func Retry(ctx context.Context, request func() error) error {
	backoff := retry.Backoff{Min: 100 * time.Millisecond, Max: 2 * time.Second}
	began := time.Now()
	for attempt := 1; ; attempt++ {
		err := request()
		if !IsUnavailable(err) || time.Since(began) > outageTimeout || retry.Sleep(ctx, backoff.Delay(attempt)) != nil {
			return err
		}
	}
}
