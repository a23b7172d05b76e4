// Driver runs an MQTT client library. tests/tests/delivery/client_libraries.rs describes the arguments, commands and
// events.
package main

import (
	"bufio"
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"strings"
)

// A library is a client with a persistent session. Each method returns when its exchange with the broker is complete.
type library interface {
	connect() (sessionPresent bool, err error)
	subscribe(filter string, qos byte) error
	// publish sends the numbers below count, with many of them in flight.
	publish(topic string, qos byte, count int) error
}

func main() {
	name := os.Args[1]
	address := net.JoinHostPort(os.Args[2], os.Args[3])
	var client library
	switch name {
	case "paho3":
		client = newPaho3(name, address)
	case "paho5":
		client = newPaho5(name, address)
	default:
		log.Fatalf("unknown library: %s", name)
	}
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		response, err := execute(client, strings.Fields(input.Text()))
		if err != nil {
			log.Fatalf("%s: %v", input.Text(), err)
		}
		fmt.Println(response)
	}
}

func execute(client library, words []string) (string, error) {
	switch words[0] {
	case "connect":
		sessionPresent, err := client.connect()
		return fmt.Sprintf("connected %t", sessionPresent), err
	case "subscribe":
		return "subscribed", client.subscribe(words[1], byte(parseNumber(words[2])))
	case "publish":
		return "published", client.publish(words[1], byte(parseNumber(words[2])), parseNumber(words[3]))
	default:
		return "", fmt.Errorf("unknown command: %s", words[0])
	}
}

func parseNumber(text string) int {
	number, err := strconv.Atoi(text)
	if err != nil {
		log.Fatal(err)
	}
	return number
}

func reportMessage(topic string, qos byte, payload []byte) {
	fmt.Printf("message %s %d %s\n", topic, qos, payload)
}

func reportDisconnect(cause any) {
	log.Printf("disconnected: %v", cause)
	fmt.Println("disconnected")
}
