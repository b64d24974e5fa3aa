package storage

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/storage/backupkey"
)

// An object is a zstd frame followed by a skippable frame (RFC 8878) that holds the SHA-256 of the
// object's key and the first frame. The key in the hash detects a misplaced object. In an encrypted
// repository the whole is an age file (age-encryption.org/v1). With the key of its scope,
// "age -d | zstd -d" reads any object.
const (
	checksumHeader = "\x50\x2a\x4d\x18\x20\x00\x00\x00"
	ageHeader      = "age-encryption.org/"
)

// keyError means that an object is intact but cannot be read with the configured key.
type keyError string

func (e keyError) Error() string { return string(e) }

// codec converts between contents and stored objects. It is safe for concurrent use.
type codec struct {
	encoder *zstd.Encoder
	decoder *zstd.Decoder
	// keys is nil without encryption.
	keys *backupkey.Ring
	// nameKey hides the names of tables in the keys of objects. It is empty without encryption.
	nameKey []byte
}

// newCodec reads the key file of cfg, if it has one.
func newCodec(cfg Config) (*codec, error) {
	c := new(codec)
	var err error
	// Each worker keeps its history buffer for the life of the process, even an idle one.
	if c.encoder, err = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false),
		zstd.WithLowerEncoderMem(true),
		zstd.WithEncoderConcurrency(streamWorkers()),
		zstd.WithWindowSize(1<<20), zstd.WithZeroFrames(true)); err != nil {
		return nil, err
	}
	if c.decoder, err = zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxObjectBytes),
		zstd.WithDecoderConcurrency(streamWorkers())); err != nil || cfg.KeyFile == "" {
		return c, err
	}
	text, err := os.ReadFile(cfg.KeyFile)
	if err == nil && cfg.Shard != "" {
		text, err = backupkey.ForShards(text, cfg.Shard)
	}
	if err == nil {
		c.keys, err = backupkey.Parse(slices.Concat(text, cfg.LentKeys))
	}
	if err != nil {
		return nil, fmt.Errorf("read the backup key %s, which \"pelorus backup keygen\" creates: %w", cfg.KeyFile, err)
	}
	sum := sha256.Sum256(append([]byte("object names\x00"), text...))
	c.nameKey = sum[:]
	return c, nil
}

// GenerateKey writes a new post-quantum age identity to a file that must not exist.
func GenerateKey(path string) error {
	id, err := age.GenerateHybridIdentity()
	if err != nil {
		return err
	}
	const comment = "# Pelorus backup key. Backups cannot be restored without it."
	return createKeyFile(path, fmt.Appendf(nil, "%s\n%s\n", comment, id))
}

// WriteShardKey writes the keys of a KEYSPACE/SHARD, which derive from those in keyFile, to a file
// that must not exist.
func WriteShardKey(keyFile, shard, path string) error {
	text, err := os.ReadFile(keyFile)
	if err == nil {
		text, err = backupkey.ForShards(text, shard)
	}
	if err != nil {
		return fmt.Errorf("read the backup key %s: %w", keyFile, err)
	}
	return createKeyFile(path, text)
}

func createKeyFile(path string, text []byte) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("create the backup key: %w", err)
	}
	_, err = f.Write(text)
	return errors.Join(err, f.Sync(), f.Close(), atomicfile.SyncDir(filepath.Dir(path)))
}

func checksum(key string, frame []byte) []byte {
	h := sha256.New()
	h.Write([]byte(key + "\x00"))
	h.Write(frame)
	return h.Sum([]byte(checksumHeader))
}

// buffers is reusable memory for one seal at a time.
type buffers struct {
	compressed []byte
	encrypted  bytes.Buffer
}

// seal returns the stored form of an object, which is valid until buf is used again.
func (c *codec) seal(key string, data []byte, buf *buffers) ([]byte, error) {
	frame := c.encoder.EncodeAll(data, buf.compressed[:0])
	buf.compressed = append(frame, checksum(key, frame)...)
	if c.keys == nil {
		return buf.compressed, nil
	}
	keys, err := c.keys.OfObject(key)
	if err != nil {
		return nil, err
	}
	buf.encrypted.Reset()
	w, err := age.Encrypt(&buf.encrypted, keys.Recipient)
	if err != nil {
		return nil, err
	}
	if _, err = w.Write(buf.compressed); err == nil {
		err = w.Close()
	}
	return buf.encrypted.Bytes(), err
}

// open verifies a stored object and appends its contents to dst.
func (c *codec) open(key string, stored, dst []byte) ([]byte, error) {
	switch encrypted := bytes.HasPrefix(stored, []byte(ageHeader)); {
	case encrypted && c.keys == nil:
		return nil, keyError("it is encrypted, but no --backup-key-file was given")
	case !encrypted && c.keys != nil:
		return nil, keyError("it is not encrypted, but a --backup-key-file was given")
	case encrypted:
		keys, err := c.keys.OfObject(key)
		if err != nil {
			return nil, err
		}
		r, err := age.Decrypt(bytes.NewReader(stored), keys.Identities...)
		if _, wrong := errors.AsType[*age.NoIdentityMatchError](err); wrong {
			return nil, keyError("the key in --backup-key-file does not decrypt it")
		}
		plain := bytes.NewBuffer(slices.Grow([]byte(nil), len(stored)+bytes.MinRead))
		if err == nil {
			_, err = io.Copy(plain, r)
		}
		if err != nil {
			return nil, fmt.Errorf("it is corrupt: %w", err)
		}
		stored = plain.Bytes()
	}
	n := len(stored) - len(checksumHeader) - sha256.Size
	if n < 0 || !bytes.Equal(stored[n:], checksum(key, stored[:n])) {
		return nil, errors.New("it is corrupt: the checksum does not match")
	}
	return c.decoder.DecodeAll(stored[:n], dst)
}
