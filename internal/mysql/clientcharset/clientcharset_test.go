package clientcharset

import "testing"

func TestCheck(t *testing.T) {
	for charset, ok := range map[string]bool{
		"": true, "DEFAULT": true, "utf8mb4": true, "'UTF8MB4'": true, `"latin1"`: true, "binary": true,
		"'binary'": true, "gb2312": true,
		"gbk": false, "'GBK'": false, "`gbk`": false, "28": false, "0x67626b": false, "x'67626b'": false,
		`'g\bk'`: false, "'g' 'bk'": false, "_utf8'gbk'": false, "NULL": false,
	} {
		if err := Check(charset); (err == nil) != ok {
			t.Errorf("%s: %v", charset, err)
		}
	}
}
