package wire

import (
	"crypto/sha256"
	"slices"
	"testing"
)

// TestSHA2TerminatedNonce checks the scramble of a client that takes the NUL at the end of an auth
// switch request for a part of the nonce.
func TestSHA2TerminatedNonce(t *testing.T) {
	nonce := newNonce(scrambleLen)
	hash := HashSHA2("pw")
	scramble := func(password string, suffix byte) []byte {
		one := sha256.Sum256([]byte(password))
		mask := sha256.Sum256(slices.Concat(HashSHA2(password), nonce, []byte{suffix}))
		return xor(one[:], mask[:])
	}
	if !checkSHA2(scramble("pw", 0), nonce, hash) {
		t.Error("the right password was refused")
	}
	if checkSHA2(scramble("other", 0), nonce, hash) {
		t.Error("a wrong password was accepted")
	}
	if checkSHA2(scramble("pw", 1), nonce, hash) {
		t.Error("a suffix other than NUL was accepted")
	}
	if checkSHA2(scramble("pw", 0), newNonce(scrambleLen), hash) {
		t.Error("a scramble for another nonce was accepted")
	}
}

// TestOneGuessPerExchange checks that the password of a full authentication counts only if the
// scramble was computed from it.
func TestOneGuessPerExchange(t *testing.T) {
	account := &Account{Verify: func(password []byte) bool { return string(password) == "right" }}
	nonce := newNonce(scrambleLen)
	for _, scrambled := range []string{"right", "other"} {
		for _, wasCached := range []bool{false, true} {
			x := authExchange{
				cfg: new(ServerConfig), hasChecked: wasCached,
				scramble: &Proof{Plugin: PluginSHA2, Nonce: nonce, Response: ScrambleSHA2(scrambled, nonce)},
			}
			if ok, err := x.checkPassword(account, []byte("right")); err != nil || ok != (scrambled == "right") {
				t.Errorf("after a scramble of %q, cached %v: %v, %v", scrambled, wasCached, ok, err)
			}
		}
	}
}
