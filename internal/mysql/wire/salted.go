package wire

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"strconv"
)

// A salted hash is the authentication string of MySQL's caching_sha2_password: "$A$", the rounds in
// thousands as three hexadecimal digits, "$", 20 bytes of salt and 43 of digest.
const (
	saltStart, saltEnd, saltedLen = 7, 27, 70

	saltedKiloRounds    = 20
	maxSaltedKiloRounds = 100 // limits the work of one login

	// MaxPassword is the length in bytes of the longest password that MySQL accepts.
	MaxPassword = 256
)

// HashSalted returns a salted hash of password, with a random salt. The result is printable ASCII.
func HashSalted(password string) []byte {
	salt := []byte(rand.Text()[:saltEnd-saltStart])
	return fmt.Appendf(nil, "$A$%03X$%s%s",
		saltedKiloRounds, salt, shaCrypt([]byte(password), salt, saltedKiloRounds*1000))
}

// SaltedRounds returns the rounds of a salted hash, or 0 if it is malformed or too expensive.
func SaltedRounds(hash []byte) int {
	if len(hash) != saltedLen || !bytes.HasPrefix(hash, []byte("$A$")) || hash[saltStart-1] != '$' {
		return 0
	}
	n, err := strconv.ParseUint(string(hash[3:saltStart-1]), 16, 16)
	if err != nil || n > maxSaltedKiloRounds {
		return 0
	}
	return int(n) * 1000
}

// CheckSalted reports whether hash is a salted hash of password. It takes a few milliseconds.
func CheckSalted(hash, password []byte) bool {
	rounds := SaltedRounds(hash)
	return rounds > 0 && len(password) <= MaxPassword &&
		subtle.ConstantTimeCompare(shaCrypt(password, hash[saltStart:saltEnd], rounds), hash[saltEnd:]) == 1
}

// shaCrypt returns the encoded digest that "Unix crypt using SHA-256 and SHA-512" (Drepper, 2007)
// specifies. Libraries cannot replace it, because they cut the salt to 16 bytes and MySQL does not.
func shaCrypt(password, salt []byte, rounds int) []byte {
	var buf []byte
	sum := func(parts ...[]byte) [sha256.Size]byte {
		buf = buf[:0]
		for _, p := range parts {
			buf = append(buf, p...)
		}
		return sha256.Sum256(buf)
	}
	stretch := func(d [sha256.Size]byte, n int) []byte { return bytes.Repeat(d[:], n/len(d)+1)[:n] }
	pick := func(n int, nonzero, zero []byte) []byte {
		if n != 0 {
			return nonzero
		}
		return zero
	}
	alternate := sum(password, salt, password)
	parts := [][]byte{password, salt, stretch(alternate, len(password))}
	for n := len(password); n > 0; n >>= 1 {
		parts = append(parts, pick(n&1, alternate[:], password))
	}
	d := sum(parts...)
	p := stretch(sum(bytes.Repeat(password, len(password))), len(password))
	s := stretch(sum(bytes.Repeat(salt, 16+int(d[0]))), len(salt))
	for i := range rounds {
		d = sum(pick(i&1, p, d[:]), pick(i%3, s, nil), pick(i%7, p, nil), pick(i&1, d[:], p))
	}
	var out []byte
	emit := func(bits uint32, digits int) {
		const alphabet = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
		for i := range digits {
			out = append(out, alphabet[bits>>(6*i)&63])
		}
	}
	for i := 0; i < 210; i += 21 {
		emit(uint32(d[i%30])<<16|uint32(d[(i+10)%30])<<8|uint32(d[(i+20)%30]), 4)
	}
	emit(uint32(d[31])<<8|uint32(d[30]), 3)
	return out
}
