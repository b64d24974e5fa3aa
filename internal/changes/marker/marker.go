// Package marker authenticates what Pelorus writes into a server's binlog for its own readers: the
// labels of writes, the notes on DDL and the names of some savepoints. See docs/design/markers.md.
//
// A client can make a server log any text, so the form of a marker proves nothing. Each marker
// therefore has a tag, which is an HMAC of its contents and of the statement that it describes. A
// reader treats a marker without a valid tag as part of the client's text.
package marker

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"hash"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Digest stands for everything that a tag covers.
type Digest [sha256.Size]byte

// Sum returns the digest of some values. purpose names the kind of marker, so that a tag of one
// kind is never valid for another. Sum allocates nothing.
func Sum(purpose string, parts ...[]byte) (d Digest) {
	h := sha256.New()
	h.Write([]byte(purpose))
	for _, part := range parts {
		// The length keeps bytes from moving between adjacent parts. Its first byte is zero, which
		// ends the purpose.
		var length [8]byte
		binary.BigEndian.PutUint64(length[:], uint64(len(part)))
		h.Write(length[:])
		h.Write(part)
	}
	h.Sum(d[:0])
	return d
}

// Signed returns the part of a statement that a tag covers, for a text from a binlog.
//
// A server removes white space from the start of a statement before it logs it. Which bytes count
// as white space depends on the client's character set, but none of them can start a statement.
func Signed(logged []byte) []byte {
	for len(logged) > 0 && (logged[0] <= ' ' || logged[0] >= 0x7f) {
		logged = logged[1:]
	}
	return logged
}

// ToSign is like Signed for a statement that is about to be sent to a server which reads it in the
// given mode. It allocates only if the statement has a versioned comment that the server skips.
func ToSign(sql []byte, mode parse.Mode) []byte { return Signed(parse.AsLogged(sql, mode)) }

// TagLength is the length of a tag as text. With 96 bits, it fits into the name of a savepoint.
const TagLength = 24

// Tag is a truncated HMAC-SHA256.
type Tag [TagLength / 2]byte

// Append appends the tag in hexadecimal.
func (t Tag) Append(dst []byte) []byte { return hex.AppendEncode(dst, t[:]) }

// Key computes tags. It is safe for concurrent use.
type Key struct {
	secret []byte
	// signers has values of the type *signer. Keying an HMAC allocates, and a gateway signs every
	// write.
	signers sync.Pool
}

// signer has the buffers of an HMAC, which would otherwise escape to the heap at each call.
type signer struct {
	mac     hash.Hash
	in, out Digest
}

// KeyOf returns the key of one of Pelorus' server accounts. A process can thus sign with what it
// needs anyway in order to log in. The key does not reveal the password.
func KeyOf(password string) *Key {
	mac := hmac.New(sha256.New, []byte(password))
	mac.Write([]byte("binlog markers"))
	return &Key{secret: mac.Sum(nil)}
}

// Following returns a function that returns the key of a password which a rotation can change. That
// function is safe for concurrent use, and allocates nothing while the password stays the same.
func Following(password func() string) func() *Key {
	type derived struct {
		password string
		key      *Key
	}
	var last atomic.Pointer[derived]
	return func() *Key {
		current := password()
		d := last.Load()
		if d == nil || d.password != current {
			d = &derived{password: current, key: KeyOf(current)}
			last.Store(d)
		}
		return d.key
	}
}

// Sign returns the tag of a digest.
func (k *Key) Sign(d Digest) Tag {
	s, isReused := k.signers.Get().(*signer)
	if !isReused {
		s = &signer{mac: hmac.New(sha256.New, k.secret)}
	}
	defer k.signers.Put(s)
	s.in = d
	s.mac.Reset()
	s.mac.Write(s.in[:])
	return Tag(s.mac.Sum(s.out[:0]))
}

// Keyring has the keys that a reader accepts.
type Keyring interface {
	// Any reports whether one of the keys satisfies matches.
	Any(matches func(*Key) bool) bool
}

// Keys is a fixed Keyring. It is not safe for concurrent use.
type Keys []*Key

// Any implements Keyring. It moves a matching key to the front, because most markers of a binlog
// have the same one.
func (keys Keys) Any(matches func(*Key) bool) bool {
	i := slices.IndexFunc(keys, matches)
	if i > 0 {
		keys[0], keys[i] = keys[i], keys[0]
	}
	return i >= 0
}

// Verify reports whether text is a result of Tag.Append for the digest and one of the keys.
func Verify(keys Keyring, d Digest, text []byte) bool {
	var tag Tag
	if len(text) != TagLength {
		return false
	}
	if _, err := hex.Decode(tag[:], text); err != nil {
		return false
	}
	return keys.Any(func(k *Key) bool {
		want := k.Sign(d)
		return hmac.Equal(want[:], tag[:])
	})
}
