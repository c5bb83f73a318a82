// Command apitypes answers questions about Kubernetes' Go types, in lines of JSON.
//
//	apitypes describe                        the kinds, and the fields of their structs
//	apitypes random SEED COUNT < kinds       random objects, as JSON and as protobuf
//	apitypes decode < bodies                 what Go reads from bodies in either form
//
// ../go_program.py adds go.mod and the function addToScheme, which depend on the version.
package main

import (
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"strconv"

	"k8s.io/apimachinery/pkg/runtime"
)

var scheme = runtime.NewScheme()

func main() {
	check(addToScheme(scheme))
	switch os.Args[1] {
	case "describe":
		write(describe())
	case "random":
		writeRandomObjects(must(strconv.Atoi(os.Args[2])), must(strconv.Atoi(os.Args[3])))
	case "decode":
		decodeBodies()
	default:
		log.Fatalf("unknown command %q", os.Args[1])
	}
}

func readAll[T any]() []T {
	var values []T
	input := json.NewDecoder(os.Stdin)
	for {
		var value T
		err := input.Decode(&value)
		if errors.Is(err, io.EOF) {
			return values
		}
		values = append(values, must(value, err))
	}
}

func write(value any) {
	check(json.NewEncoder(os.Stdout).Encode(value))
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
