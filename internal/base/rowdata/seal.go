package rowdata

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/prose"
)

const (
	// A sealed value is valuePrefix, its ciphertext in base64, and ">". Sealed data lacks the
	// brackets, so that nothing takes it for a part of a message.
	valuePrefix, dataPrefix = "<sealed:", "sealed:"
	// maxValueBytes keeps an error with a sealed value within the limits of the workflow journal.
	maxValueBytes = 200
)

// shardEnd separates Sealer.Shard from the nonce and the ciphertext.
var shardEnd = []byte{0}

// sealedPattern also matches a value whose end a length limit has cut off.
var sealedPattern = regexp.MustCompile(valuePrefix + `[\w-]*>?`)

// Sealer encrypts values with AES-256-GCM. The zero Sealer hides them instead, and opens nothing.
type Sealer struct {
	// Passwords returns the secrets from which the keys derive. The first one seals, and any of
	// them opens. etcd must not contain them.
	Passwords func() []string
	// Shard is set if Passwords are those of one shard. Each sealed text then names that shard.
	Shard string
	// ShardPasswords returns the Passwords of a shard's Sealer, whose texts this one can thus open.
	// It may be nil.
	ShardPasswords func(shard string) []string
}

// Seal returns the text of err with its values encrypted. Any process can pass it on as plain text.
func (s Sealer) Seal(err error) string { return render(err, s.Style) }

// Style is the Style that encrypts a value.
func (s Sealer) Style(value string) string {
	sealed, ok := s.encrypt(valuePrefix, []byte(prose.Clip(strings.ToValidUTF8(value, "?"), maxValueBytes)))
	if !ok {
		return Hidden
	}
	return valuePrefix + sealed + ">"
}

// Open decrypts the sealed values in a text, and hides those that it cannot decrypt. The caller
// must know that its reader may see the rows.
func (s Sealer) Open(text string) string {
	return replaceSealed(text, func(sealed string) string {
		value, ok := s.decrypt(valuePrefix, strings.TrimSuffix(sealed[len(valuePrefix):], ">"))
		if !ok {
			return Hidden
		}
		return string(value)
	})
}

// Strip hides the sealed values in a text.
func Strip(text string) string { return replaceSealed(text, Hide) }

func replaceSealed(text string, style Style) string {
	if !strings.Contains(text, valuePrefix) { // this saves a copy of nearly every text
		return text
	}
	return sealedPattern.ReplaceAllStringFunc(text, style)
}

// SealData encrypts data that only Pelorus reads, such as the key at which a scan resumes. The
// result is ASCII. It returns false if there is no password.
func (s Sealer) SealData(data []byte) ([]byte, bool) {
	sealed, ok := s.encrypt(dataPrefix, data)
	return []byte(dataPrefix + sealed), ok
}

// OpenData is the inverse of SealData, and returns other data unchanged. It returns false if the
// password has been replaced.
func (s Sealer) OpenData(data []byte) ([]byte, bool) {
	sealed, isSealed := bytes.CutPrefix(data, []byte(dataPrefix))
	if !isSealed {
		return data, true
	}
	return s.decrypt(dataPrefix, string(sealed))
}

func (s Sealer) passwords() []string {
	if s.Passwords == nil {
		return nil
	}
	return s.Passwords()
}

func (s Sealer) encrypt(purpose string, plain []byte) (string, bool) {
	passwords := s.passwords()
	if len(passwords) == 0 || passwords[0] == "" {
		return "", false
	}
	aead := newAEAD(passwords[0], purpose)
	// The nonce derives from the content, as in the SIV mode of RFC 5297. An error that repeats
	// thus keeps its text, and does not count as a change of a status or a record.
	nonce := keyedHash(passwords[0], "nonce "+purpose+string(plain))[:aead.NonceSize()]
	header := slices.Concat([]byte(s.Shard), shardEnd, nonce)
	return base64.RawURLEncoding.EncodeToString(aead.Seal(header, nonce, plain, nil)), true
}

func (s Sealer) decrypt(purpose, encoded string) ([]byte, bool) {
	sealed, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil {
		return nil, false
	}
	shard, sealed, _ := bytes.Cut(sealed, shardEnd)
	var passwords []string
	if string(shard) == s.Shard {
		passwords = s.passwords()
	} else if s.ShardPasswords != nil {
		passwords = s.ShardPasswords(string(shard))
	}
	for _, password := range passwords {
		aead := newAEAD(password, purpose)
		n := aead.NonceSize()
		if len(sealed) < n {
			break
		}
		if plain, err := aead.Open(nil, sealed[:n], sealed[n:], nil); err == nil {
			return plain, true
		}
	}
	return nil, false
}

func newAEAD(password, purpose string) cipher.AEAD {
	block, _ := aes.NewCipher(keyedHash(password, "key "+purpose)) // it accepts any 32 bytes
	aead, _ := cipher.NewGCM(block)                                // it accepts AES
	return aead
}

func keyedHash(password, message string) []byte {
	m := hmac.New(sha256.New, []byte(password))
	m.Write([]byte("row data " + message))
	return m.Sum(nil)
}
